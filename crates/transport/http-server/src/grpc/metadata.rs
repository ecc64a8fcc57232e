//! Metadata of a call: credentials, required leader, compression, client version, deadline.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::HeaderMap;
use retcd_api::error::{Code, RpcError};

/// The metadata that the server uses.
#[derive(Debug, Clone, Default)]
pub struct Metadata {
    token: Option<Box<[u8]>>,
    authorization: Option<Box<[u8]>>,
    client_api_version: Option<Box<[u8]>>,
    common_name: Option<Arc<str>>,
    /// `hasleader: true`: the call must fail when the member knows no leader.
    pub requires_leader: bool,
    /// `grpc-encoding: gzip`: messages with the flag set are compressed.
    pub is_gzip: bool,
    /// The client is etcd's own for Go.
    pub is_go_client: bool,
    /// How long the client waits for the end of the call.
    pub timeout: Option<Duration>,
    pub origin: Option<Arc<Origin>>,
}

/// The other end of a connection. No header field can change it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Origin {
    /// IP address and port.
    pub address: String,
    /// The IP address alone.
    pub host: String,
    /// The common name of the verified client certificate; empty without one.
    pub certificate: String,
    /// The client runs in this process, and is connected without a socket.
    pub is_in_process: bool,
}

impl Origin {
    /// `remote`: `None` for a Unix socket.
    pub fn new(remote: Option<SocketAddr>, common_name: Option<&str>, is_in_process: bool) -> Self {
        let remote =
            remote.map(|remote| SocketAddr::new(remote.ip().to_canonical(), remote.port()));
        let unix = || "unix".to_owned();
        Origin {
            address: remote.map_or_else(unix, |remote| remote.to_string()),
            host: remote.map_or_else(unix, |remote| remote.ip().to_string()),
            certificate: common_name.unwrap_or_default().to_owned(),
            is_in_process,
        }
    }
}

/// How a client authenticates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Credentials {
    Token(String),
    /// The common name of its verified certificate.
    CommonName(Arc<str>),
    None,
}

impl Metadata {
    /// Reads header fields. Of several with the same name the first counts. `common_name`: that of the client's verified
    /// certificate, if clients may authenticate with it.
    ///
    /// # Errors
    /// The client version is not UTF-8, the timeout is none, or the compression is unknown.
    pub fn new<'a>(
        fields: impl Iterator<Item = (&'a [u8], &'a [u8])>,
        common_name: Option<Arc<str>>,
    ) -> Result<Self, RpcError> {
        let mut metadata = Metadata { common_name, ..Metadata::default() };
        let (mut leader, mut encoding, mut timeout) = (None, None, None);
        for (name, value) in fields {
            let text = match name {
                b"token" => &mut metadata.token,
                b"authorization" => &mut metadata.authorization,
                b"client-api-version" => &mut metadata.client_api_version,
                b"hasleader" => {
                    leader.get_or_insert(value);
                    continue;
                }
                b"grpc-encoding" => {
                    encoding.get_or_insert(value);
                    continue;
                }
                b"grpc-timeout" => {
                    timeout.get_or_insert(value);
                    continue;
                }
                b"user-agent" => {
                    metadata.is_go_client = value.windows(8).any(|part| part == b"grpc-go/");
                    continue;
                }
                // Requests that etcd's gateway forwards arrive with the gateway's certificate, not the client's.
                b"grpcgateway-accept" => {
                    metadata.common_name = None;
                    continue;
                }
                _ => continue,
            };
            text.get_or_insert_with(|| value.into());
        }
        if std::str::from_utf8(metadata.client_api_version()).is_err() {
            return Err(RpcError::InvalidClientApiVersion);
        }
        metadata.is_go_client &= metadata.client_api_version.is_some();
        metadata.requires_leader = leader == Some(b"true");
        metadata.is_gzip = match encoding {
            None | Some(b"" | b"identity") => false,
            Some(b"gzip") => true,
            Some(other) => {
                let other = String::from_utf8_lossy(other);
                let text =
                    format!("grpc: Decompressor is not installed for grpc-encoding {other:?}");
                return Err(RpcError::other(Code::Unimplemented, text));
            }
        };
        metadata.timeout = timeout.map(parse_timeout).transpose()?;
        Ok(metadata)
    }

    /// As [`new`](Self::new), without a certificate.
    pub fn of_headers(headers: &HeaderMap) -> Result<Self, RpcError> {
        let fields = headers.iter();
        Self::new(fields.map(|(name, value)| (name.as_str().as_bytes(), value.as_bytes())), None)
    }

    /// The API version of the client; empty when it sends none.
    pub fn client_api_version(&self) -> &[u8] {
        self.client_api_version.as_deref().unwrap_or_default()
    }

    /// The client's credentials. A token takes precedence over a certificate.
    pub fn credentials(&self) -> Credentials {
        if let Some(token) = self.token() {
            return Credentials::Token(token);
        }
        self.common_name.clone().map_or(Credentials::None, Credentials::CommonName)
    }

    /// The auth token, without the prefix `Bearer`.
    #[inline]
    pub fn token(&self) -> Option<String> {
        let token = self.token.as_ref().or(self.authorization.as_ref())?;
        let token = String::from_utf8_lossy(token);
        Some(token.strip_prefix("Bearer ").unwrap_or(&token).to_owned())
    }
}

/// Reads `grpc-timeout`: up to 8 digits and a unit.
fn parse_timeout(text: &[u8]) -> Result<Duration, RpcError> {
    let parsed = text.split_last().and_then(|(unit, digits)| {
        if digits.len() > 8 || !digits.iter().all(u8::is_ascii_digit) {
            return None;
        }
        let count: u64 = std::str::from_utf8(digits).ok()?.parse().ok()?;
        Some(match unit {
            b'H' => Duration::from_secs(count * 3600),
            b'M' => Duration::from_secs(count * 60),
            b'S' => Duration::from_secs(count),
            b'm' => Duration::from_millis(count),
            b'u' => Duration::from_micros(count),
            b'n' => Duration::from_nanos(count),
            _ => return None,
        })
    });
    parsed.ok_or_else(|| {
        let text = String::from_utf8_lossy(text);
        RpcError::other(Code::Internal, format!("malformed grpc-timeout: {text:?}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(fields: &[(&str, &str)], name: Option<&str>) -> Result<Metadata, RpcError> {
        let fields = fields.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes()));
        Metadata::new(fields, name.map(Arc::from))
    }

    #[test]
    fn a_token_takes_precedence_over_a_certificate() {
        let credentials = |fields: &[(&str, &str)], name| read(fields, name).unwrap().credentials();
        let token = |text: &str| Credentials::Token(text.to_owned());
        assert_eq!(credentials(&[("authorization", "b.2"), ("token", "a.1")], None), token("a.1"));
        assert_eq!(credentials(&[("authorization", "Bearer b.2")], Some("cn")), token("b.2"));
        assert_eq!(credentials(&[("token", "")], Some("cn")), token(""));
        assert_eq!(credentials(&[], Some("cn")), Credentials::CommonName("cn".into()));
        assert_eq!(credentials(&[], None), Credentials::None);
        let through_a_gateway = [("grpcgateway-accept", "*/*")];
        assert_eq!(credentials(&through_a_gateway, Some("cn")), Credentials::None);
    }

    #[test]
    fn timeouts_have_a_unit() {
        let timeout = |text| read(&[("grpc-timeout", text)], None).map(|read| read.timeout);
        for (text, millis) in [("1S", 1_000), ("99999999n", 99), ("2M", 120_000), ("5m", 5)] {
            assert_eq!(timeout(text).unwrap().unwrap().as_millis(), millis, "{text}");
        }
        for text in ["", "S", "1", "1s", "-1S", "123456789m"] {
            assert_eq!(timeout(text).unwrap_err().code(), Code::Internal, "{text}");
        }
    }

    #[test]
    fn an_unknown_compression_is_named() {
        assert!(read(&[("grpc-encoding", "gzip")], None).unwrap().is_gzip);
        assert!(!read(&[("grpc-encoding", "identity")], None).unwrap().is_gzip);
        let error = read(&[("grpc-encoding", "deflate")], None).unwrap_err();
        assert_eq!(error.code(), Code::Unimplemented);
        assert!(error.message().ends_with("for grpc-encoding \"deflate\""));
    }
}
