//! Custom gRPC metadata of calls.

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use http::{HeaderName, HeaderValue};
use retcd_api::error::{Code, RpcError};

use crate::{Client, Error};

/// Headers that the library sets, or that HTTP/2 forbids.
const RESERVED: [&str; 13] = [
    "client-api-version",
    "connection",
    "content-length",
    "content-type",
    "hasleader",
    "host",
    "keep-alive",
    "proxy-connection",
    "te",
    "token",
    "transfer-encoding",
    "upgrade",
    "user-agent",
];
/// The default limit of most gRPC servers and proxies.
const BYTES_MAX: usize = 8 << 10;

impl Client {
    /// The same client, whose calls carry this metadata, in place of an earlier value of that name.
    /// It shares the connections, so it is cheap enough for a single call.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
    /// client.with_metadata("x-request-id", "7")?.range(retcd_client::Get::key("k")).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `InvalidArgument` for a name that is invalid or reserved, for more than 8 KiB of metadata,
    /// and for a value that is not printable ASCII. A name that ends in `-bin` takes any bytes.
    pub fn with_metadata(&self, name: &str, value: impl AsRef<[u8]>) -> Result<Self, Error> {
        let invalid = |reason: &str| {
            let text = format!("metadata {name:?}: {reason}");
            Error::Rpc(RpcError::other(Code::InvalidArgument, text))
        };
        let is_plain = name.bytes().all(|c| c.is_ascii_alphanumeric() || b"-_.".contains(&c));
        let name = HeaderName::try_from(name).ok().filter(|_| is_plain);
        let name =
            name.ok_or_else(|| invalid("a name has only letters, digits, '-', '_' and '.'"))?;
        if name.as_str().starts_with("grpc-") || RESERVED.contains(&name.as_str()) {
            return Err(invalid("the name is reserved"));
        }
        let value = if name.as_str().ends_with("-bin") {
            STANDARD_NO_PAD.encode(value).into_bytes()
        } else {
            value.as_ref().to_vec()
        };
        let is_printable = value.iter().all(|c| (b' '..=b'~').contains(c));
        let value = HeaderValue::try_from(value).ok().filter(|_| is_printable);
        let mut value = value.ok_or_else(|| invalid("the value is not printable ASCII"))?;
        value.set_sensitive(true);

        let mut fields = self.custom_metadata.as_deref().unwrap_or_default().to_vec();
        fields.retain(|(other, _)| *other != name);
        fields.push((name, value));
        let bytes = fields.iter().map(|(name, value)| name.as_str().len() + value.len());
        if bytes.sum::<usize>() > BYTES_MAX {
            return Err(invalid("all metadata together exceeds 8 KiB"));
        }
        Ok(Client { custom_metadata: Some(fields.into()), ..self.with_own_streams() })
    }
}
