//! Entry points for the fuzz targets in `testing/fuzzing`. None runs a command or opens a socket.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode};
use retcd_client::Client;
use retcd_health::Shell;
use retcd_health::metrics::Metrics;

use crate::commands::{ROOT, limit, txn, watch};
use crate::connector::Connector;
use crate::console::{Cluster, Console};
use crate::security::Security;
use crate::survey::etcd_load::Scraped;
use crate::survey::overview;

/// Whether the input is a transaction, the arguments of a watch, or a command line.
pub fn input(input: &[u8]) -> bool {
    // `del KEY END` gives the user two seconds to cancel.
    let may_sleep = |line: &[u8]| {
        crate::arguments::split(line)
            .is_ok_and(|words| words.len() > 2 && b"del".starts_with(&words[0]))
    };
    let mut lines =
        input.split(|byte| *byte == b'\n').filter(|line| !may_sleep(line)).map(<[u8]>::to_vec);
    let is_txn = txn::read(&mut || Ok(lines.next()), false).is_ok();
    let Ok(words) = crate::arguments::split(input) else { return is_txn };
    for word in &words {
        limit::parse_amount(&String::from_utf8_lossy(word), true);
    }
    retcd_command_line::answer(&ROOT, &words);
    let is_command = retcd_command_line::resolve(&ROOT, &words).is_ok_and(|(path, rest)| {
        let flags = path.iter().flat_map(|it| it.flags.iter().chain(it.inherited_flags));
        retcd_command_line::parse(flags, &rest).is_ok()
    });
    watch::fuzz_line(&words) || is_command || is_txn
}

/// Reads successive HTTP responses of `/metrics` into a load history.
pub fn scrapes<'a>(responses: impl Iterator<Item = &'a [u8]>) {
    let mut scraped = Scraped::default();
    for page in responses.filter_map(|response| crate::http::parse(response).ok()) {
        let metrics = Metrics::parse(&page.body);
        let _ = metrics.release();
        scraped.record(Ok(&metrics));
    }
    scraped.report(&overview::request(&[]), &mut retcd_api::retcdpb::MemberOverview::default());
}

/// A read-only `etcdctl console` of a cluster without endpoints.
pub struct DetachedConsole(Console);

impl DetachedConsole {
    /// Needs a runtime.
    pub fn start() -> Self {
        let refuse = |_: &str| {
            Some(async { Err::<tokio::io::Empty, _>(std::io::ErrorKind::ConnectionRefused.into()) })
        };
        let client = Client::builder(["http://member.invalid:1"]).dial_with(refuse).build();
        let connector = Connector {
            config: crate::connector::Config::default(),
            tls: None,
            security: Security::default(),
            client: client.expect("the endpoint is valid"),
            command_timeout: Duration::ZERO,
            has_secret: false,
            login: None,
            shell: Shell::default(),
        };
        Self(Console::new(0, Arc::new(Cluster::new(&connector)), None, false))
    }

    pub fn session_secret(&self) -> &str {
        self.0.session_secret()
    }

    pub async fn answer<B>(&self, request: Request<B>) -> StatusCode
    where
        B: http_body::Body<Data = Bytes> + Unpin + Send + 'static,
    {
        Box::pin(self.0.answer(request)).await.status()
    }
}
