//! Header fields: those of requests, packed with HPACK, and what those of responses say.
//!
//! A field enters the server's table when it is sent first, so a request like the one before has a byte for each. Such a
//! block is kept, and copied for all further calls of its kind.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderName, HeaderValue};
use retcd_api::error::Code;
use retcd_api::http2::hpack::{
    ENTRY_BYTES, Fields, INDEXED, KEPT, STATIC_TABLE, TABLE_BYTES_MAX, TABLE_SIZE, push_field,
    push_integer, push_text,
};

use crate::error::{Failure, rpc_error};

/// Numbers in the table that every server has.
const AUTHORITY: usize = 1;
const METHOD_POST: usize = 3;
const PATH: usize = 4;
const SCHEME_HTTP: usize = 6;
const SCHEME_HTTPS: usize = 7;
const CONTENT_TYPE: usize = 31;
const USER_AGENT: usize = 58;

const USER_AGENT_VALUE: &str = concat!("retcd-client/", env!("CARGO_PKG_VERSION"));
/// Larger fields are sent each time, so that they do not push out all others.
const KEPT_BYTES_MAX: usize = TABLE_BYTES_MAX / 2;
/// Blocks that are kept. A client makes few kinds of calls.
const RECENT_MAX: usize = 16;

/// See [`Client::with_metadata`](crate::Client::with_metadata).
pub(crate) type CustomMetadata = Option<Arc<[(HeaderName, HeaderValue)]>>;

/// What a request says besides its message.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Metadata {
    pub(crate) token: Option<HeaderValue>,
    pub(crate) needs_leader: bool,
    /// The time that the server may take.
    pub(crate) timeout: Option<Duration>,
    pub(crate) custom: CustomMetadata,
}

#[derive(Debug)]
pub(super) struct Encoder {
    is_encrypted: bool,
    authority: Box<str>,
    /// The server's table as it follows from what was sent, the newest entry first.
    entries: VecDeque<(&'static str, Box<[u8]>)>,
    bytes: usize,
    bytes_max: usize,
    /// The server has asked for a smaller table and does not know yet that it got it.
    is_resized: bool,
    /// Blocks that leave the table as it is.
    recent: Vec<(&'static str, Metadata, Vec<u8>)>,
    /// Of the request before.
    last_timeout: Option<Duration>,
}

impl Encoder {
    pub(super) fn new(is_encrypted: bool, authority: &str) -> Self {
        Encoder {
            is_encrypted,
            authority: authority.into(),
            entries: VecDeque::new(),
            bytes: 0,
            bytes_max: TABLE_BYTES_MAX,
            is_resized: false,
            recent: Vec::new(),
            last_timeout: None,
        }
    }

    /// Follows the server's setting. We never use more than the default.
    pub(super) fn set_table_size(&mut self, bytes: u32) {
        let bytes_max = TABLE_BYTES_MAX.min(bytes as usize);
        if bytes_max != self.bytes_max {
            self.bytes_max = bytes_max;
            self.is_resized = true;
            self.evict(bytes_max);
            self.recent.clear();
        }
    }

    /// Appends the fields of a request.
    pub(super) fn request(&mut self, block: &mut Vec<u8>, path: &'static str, metadata: &Metadata) {
        let is_same = |(of, with, _): &&(&'static str, Metadata, Vec<u8>)| {
            std::ptr::eq(*of, path) && with == metadata
        };
        if let Some((_, _, known)) = self.recent.iter().find(is_same) {
            block.extend_from_slice(known);
            return;
        }
        let start = block.len();
        let mut is_settled = !self.is_resized;
        if std::mem::take(&mut self.is_resized) {
            push_integer(block, TABLE_SIZE, 5, self.bytes_max);
        }
        push_integer(block, INDEXED, 7, METHOD_POST);
        let scheme = if self.is_encrypted { SCHEME_HTTPS } else { SCHEME_HTTP };
        push_integer(block, INDEXED, 7, scheme);
        is_settled &= self.field(block, PATH, ":path", path.as_bytes());
        let authority = std::mem::take(&mut self.authority);
        is_settled &= self.field(block, AUTHORITY, ":authority", authority.as_bytes());
        self.authority = authority;
        is_settled &= self.field(block, 0, "te", b"trailers");
        is_settled &= self.field(block, CONTENT_TYPE, "content-type", b"application/grpc");
        is_settled &= self.field(block, USER_AGENT, "user-agent", USER_AGENT_VALUE.as_bytes());
        let version = retcd_api::API_VERSION.as_bytes();
        is_settled &= self.field(block, 0, "client-api-version", version);
        if metadata.needs_leader {
            is_settled &= self.field(block, 0, "hasleader", b"true");
        }
        if let Some(token) = &metadata.token {
            is_settled &= self.field(block, 0, "token", token.as_bytes());
        }
        if let Some(timeout) = metadata.timeout {
            let value = timeout_value(timeout);
            // One that differs each time would only fill the table.
            if self.last_timeout == Some(timeout) {
                is_settled &= self.field(block, 0, "grpc-timeout", value.as_bytes());
            } else {
                push_field(block, b"grpc-timeout", value.as_bytes());
                is_settled = false;
            }
            self.last_timeout = Some(timeout);
        }
        // Custom values often differ for each call, so neither the table nor `recent` keeps them.
        for (name, value) in metadata.custom.as_deref().unwrap_or_default() {
            push_field(block, name.as_ref(), value.as_bytes());
            is_settled = false;
        }
        if is_settled {
            if self.recent.len() == RECENT_MAX {
                self.recent.remove(0);
            }
            self.recent.push((path, metadata.clone(), block[start..].to_vec()));
        }
    }

    /// Appends a field. `name_number`: that of an entry with this name that every server has, or 0. Returns whether the
    /// same field will be packed in the same way again.
    fn field(
        &mut self,
        block: &mut Vec<u8>,
        name_number: usize,
        name: &'static str,
        value: &[u8],
    ) -> bool {
        let mut entries = self.entries.iter();
        let known = entries.position(|(of, with)| *of == name && **with == *value);
        if let Some(place) = known {
            push_integer(block, INDEXED, 7, STATIC_TABLE.len() + 1 + place);
            return true;
        }
        let bytes = name.len() + value.len() + ENTRY_BYTES;
        if bytes > KEPT_BYTES_MAX.min(self.bytes_max) {
            push_field(block, name.as_bytes(), value);
            return true;
        }
        push_integer(block, KEPT, 6, name_number);
        if name_number == 0 {
            push_text(block, name.as_bytes());
        }
        push_text(block, value);
        self.evict(self.bytes_max - bytes);
        self.bytes += bytes;
        self.entries.push_front((name, value.into()));
        // All numbers have changed.
        self.recent.clear();
        false
    }

    /// Removes the oldest entries until the others take at most `bytes`, as the server does.
    fn evict(&mut self, bytes: usize) {
        while self.bytes > bytes {
            let Some((name, value)) = self.entries.pop_back() else { return };
            self.bytes -= name.len() + value.len() + ENTRY_BYTES;
        }
    }
}

/// The value of the header `grpc-timeout`: at most eight digits and a unit, rounded down.
pub(crate) fn timeout_value(timeout: Duration) -> String {
    const DIGITS_MAX: u128 = 99_999_999;
    let (count, unit) = [
        (timeout.as_nanos(), 'n'),
        (timeout.as_micros(), 'u'),
        (timeout.as_millis(), 'm'),
        (u128::from(timeout.as_secs()), 'S'),
        (u128::from(timeout.as_secs() / 60), 'M'),
        (u128::from(timeout.as_secs() / 3600), 'H'),
    ]
    .into_iter()
    .find(|(count, _)| *count <= DIGITS_MAX)
    .unwrap_or((DIGITS_MAX, 'H'));
    format!("{count}{unit}")
}

/// The outcome of a call, if these fields have its status.
pub(super) fn outcome(fields: &Fields) -> Option<Result<(), Failure>> {
    let value = |wanted: &str| {
        fields.iter().find(|(name, _)| *name == wanted.as_bytes()).map(|(_, value)| value)
    };
    let status = value("grpc-status")?;
    if status == b"0" {
        return Some(Ok(()));
    }
    let code = std::str::from_utf8(status).ok().and_then(|text| text.parse().ok());
    let text = value("grpc-message").map_or_default(percent_decoded);
    Some(Err(Failure::Answered(rpc_error(code.map_or(Code::Unknown, Code::from_number), text))))
}

/// The status of HTTP, if it is a valid one.
pub(super) fn http_status(fields: &Fields) -> Option<u16> {
    let (_, value) = fields.iter().find(|(name, _)| *name == b":status")?;
    std::str::from_utf8(value).ok()?.parse().ok()
}

/// Texts have `%` and two digits for all but plain characters. What is no such code stands for itself.
fn percent_decoded(text: &[u8]) -> String {
    percent_encoding::percent_decode(text).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use retcd_api::error::RpcError;
    use retcd_api::http2::hpack::Decoder;

    use super::*;

    fn read(decoder: &mut Decoder, block: &[u8]) -> Vec<String> {
        let mut fields = Fields::default();
        decoder.decode(block, &mut fields, 100_000).unwrap();
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        fields.iter().map(|(name, value)| text(name) + "=" + &text(value)).collect()
    }

    fn metadata(token: &str, seconds: Option<u64>) -> Metadata {
        let token = (!token.is_empty()).then(|| token.parse().unwrap());
        Metadata {
            token,
            needs_leader: true,
            timeout: seconds.map(Duration::from_secs),
            custom: None,
        }
    }

    #[test]
    fn servers_read_what_was_written_and_repetitions_are_short() {
        let (mut encoder, mut decoder) = (Encoder::new(true, "host:2379"), Decoder::new());
        let long = "x".repeat(3_000);
        for round in 0..100 {
            if round == 50 {
                encoder.set_table_size(300);
            }
            if round == 75 {
                encoder.set_table_size(0);
            }
            let calls = [
                ("/a", metadata("", None)),
                ("/b", metadata("secret", Some(5))),
                ("/b", metadata("secret", Some(5))),
                ("/c", metadata(&long, Some(round))),
                ("/a", metadata("", None)),
            ];
            for (path, metadata) in calls {
                let mut block = Vec::new();
                encoder.request(&mut block, path, &metadata);
                let mut expected = vec![
                    ":method=POST".to_owned(),
                    ":scheme=https".to_owned(),
                    format!(":path={path}"),
                    ":authority=host:2379".to_owned(),
                    "te=trailers".to_owned(),
                    "content-type=application/grpc".to_owned(),
                    format!("user-agent={USER_AGENT_VALUE}"),
                    "client-api-version=3.7".to_owned(),
                    "hasleader=true".to_owned(),
                ];
                let token = metadata.token.as_ref().map(|token| token.to_str().unwrap());
                expected.extend(token.map(|token| format!("token={token}")));
                let timeout = metadata.timeout.map(timeout_value);
                expected.extend(timeout.map(|timeout| format!("grpc-timeout={timeout}")));
                assert_eq!(read(&mut decoder, &block), expected, "round {round}");
                if (10..50).contains(&round) && path == "/a" {
                    assert_eq!(block.len(), 9, "a byte for each field");
                }
            }
        }
    }

    #[test]
    fn time_limits_have_eight_digits() {
        assert_eq!(timeout_value(Duration::from_nanos(1)), "1n");
        assert_eq!(timeout_value(Duration::from_millis(100)), "100000u");
        assert_eq!(timeout_value(Duration::from_secs(5)), "5000000u");
        assert_eq!(timeout_value(Duration::from_secs(200)), "200000m");
        assert_eq!(timeout_value(Duration::from_secs(100_000)), "100000S");
        assert_eq!(timeout_value(Duration::from_secs(100_000_000)), "1666666M");
        assert_eq!(timeout_value(Duration::MAX), "99999999H");
    }

    #[test]
    fn outcomes_are_read_from_fields() {
        let fields = |status: &str, text: &str| {
            let mut fields = Fields::default();
            fields.push(b"grpc-status", status.as_bytes());
            fields.push(b"grpc-message", text.as_bytes());
            fields
        };
        assert!(outcome(&Fields::default()).is_none());
        assert!(outcome(&fields("0", "")).unwrap().is_ok());
        let error = |status, text| match outcome(&fields(status, text)) {
            Some(Err(Failure::Answered(error))) => error,
            other => panic!("{other:?}"),
        };
        assert_eq!(error("14", "etcdserver: no leader"), RpcError::NoLeader);
        let text = error("13", "100%25 %zz %C3%A9%").message().to_owned();
        assert_eq!(text, "100% %zz é%");
        assert_eq!(error("x", "?").code(), Code::Unknown);
    }
}
