//! Counters per gRPC method. As in etcd, all methods are shown from the start, with zeros, so that an alert on a rate
//! does not miss the first error.

use std::time::Duration;

use super::registry::{Counter, Family, Histogram, Metric, label_text};
use retcd_routes::Rpc;

/// Names of the status codes, by number.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];
const UNKNOWN: usize = 2;

/// Buckets in seconds, those of etcd's gRPC library.
const HANDLING_BOUNDS: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

const LABELS: [&str; 3] = ["grpc_type", "grpc_service", "grpc_method"];
const LABELS_WITH_CODE: [&str; 4] = ["grpc_type", "grpc_service", "grpc_method", "grpc_code"];

/// The counters of all methods, indexed by [`Rpc`].
#[derive(Debug)]
pub struct Grpc {
    methods: Vec<Method>,
}

/// The counters of one method.
#[derive(Debug)]
pub struct Method {
    labels: [&'static str; 3],
    started: Counter,
    received: Counter,
    sent: Counter,
    handled: [Counter; CODES.len()],
    handling: Option<Histogram>,
}

impl Grpc {
    pub(super) fn new(extensive: bool) -> Self {
        let method = |rpc: &Rpc| Method {
            labels: [rpc.kind().label(), rpc.service(), rpc.method()],
            started: Counter::default(),
            received: Counter::default(),
            sent: Counter::default(),
            handled: Default::default(),
            handling: extensive.then(|| Histogram::new(&HANDLING_BOUNDS)),
        };
        Self { methods: Rpc::ALL.iter().map(method).collect() }
    }

    pub fn method(&self, rpc: Rpc) -> &Method {
        &self.methods[rpc as usize]
    }

    pub(super) fn rows(&self) -> [(&'static str, &'static str, Rows<'_>); 5] {
        let rows = |field| Rows { methods: &self.methods, field };
        [
            ("grpc_server_started_total", "RPCs begun.", rows(Field::Started)),
            ("grpc_server_handled_total", "RPCs done, by status code.", rows(Field::Handled)),
            ("grpc_server_msg_received_total", "Messages in.", rows(Field::Received)),
            ("grpc_server_msg_sent_total", "Messages out.", rows(Field::Sent)),
            ("grpc_server_handling_seconds", "RPC time.", rows(Field::Handling)),
        ]
    }
}

impl Method {
    pub fn start(&self) {
        self.started.increment();
    }

    /// Counts a message from the client.
    pub fn received(&self) {
        self.received.increment();
    }

    /// Counts a message to the client.
    pub fn sent(&self) {
        self.sent.increment();
    }

    /// Counts a call that has ended. `code` is the gRPC status code; invalid codes count as `Unknown`.
    pub fn finish(&self, code: usize, took: Duration) {
        self.handled.get(code).unwrap_or(&self.handled[UNKNOWN]).increment();
        if let Some(handling) = &self.handling {
            handling.observe_duration(took);
        }
    }

    pub fn handled(&self, code: usize) -> u64 {
        self.handled[code].get()
    }
}

/// One metric family: the same counter of all methods.
pub(super) struct Rows<'a> {
    methods: &'a [Method],
    field: Field,
}

#[derive(Clone, Copy)]
enum Field {
    Started,
    Handled,
    Received,
    Sent,
    Handling,
}

impl Family for Rows<'_> {
    fn type_name(&self) -> &'static str {
        match self.field {
            Field::Started | Field::Handled | Field::Received | Field::Sent => Counter::TYPE,
            Field::Handling => Histogram::TYPE,
        }
    }

    #[cfg(test)]
    fn labels(&self) -> &[&'static str] {
        match self.field {
            Field::Handled => &LABELS_WITH_CODE,
            Field::Started | Field::Received | Field::Sent | Field::Handling => &LABELS,
        }
    }

    #[cfg(test)]
    fn bounds(&self) -> &[f64] {
        match self.field {
            Field::Handling => &HANDLING_BOUNDS,
            Field::Started | Field::Handled | Field::Received | Field::Sent => &[],
        }
    }

    fn write_samples(&self, text: &mut String, name: &str) {
        for method in self.methods {
            let labels = label_text(&LABELS, &method.labels);
            match self.field {
                Field::Started => method.started.write(text, name, &labels),
                Field::Received => method.received.write(text, name, &labels),
                Field::Sent => method.sent.write(text, name, &labels),
                Field::Handled => {
                    let [shape, service, rpc] = method.labels;
                    for (code, counter) in CODES.iter().zip(&method.handled) {
                        let values = [shape, service, rpc, *code];
                        counter.write(text, name, &label_text(&LABELS_WITH_CODE, &values));
                    }
                }
                Field::Handling => {
                    if let Some(handling) = &method.handling {
                        handling.write(text, name, &labels);
                    }
                }
            }
        }
    }
}
