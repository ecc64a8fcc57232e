//! PEM files, read as Go reads them.
//!
//! Text around blocks, headers and malformed blocks are skipped. The encoding of a key follows from
//! its content, since many tools write a label that does not match it.

use base64::Engine;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::certificates::Certificate;
use crate::certificates::der::{Elements, INTEGER, OCTET_STRING, SEQUENCE, element};

const BEGIN: &str = "-----BEGIN ";
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// One block. It has no `Debug`, because it may hold a key.
#[non_exhaustive]
pub struct Block {
    /// The words after `BEGIN`.
    pub label: String,
    /// The decoded content.
    pub der: Vec<u8>,
    is_encrypted: bool,
}

/// Why a file has no usable private key. The messages never quote the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeyError {
    /// The file has no block.
    NoBlock,
    /// No label ends in `PRIVATE KEY`.
    NoKey,
    /// The key needs a passphrase.
    Encrypted,
    /// The content is not PKCS #1, PKCS #8 or SEC 1.
    Encoding,
}

impl std::fmt::Display for KeyError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            KeyError::NoBlock => "it has no PEM data",
            KeyError::NoKey => {
                "no PEM label ends in \"PRIVATE KEY\"; are the certificate and the key swapped?"
            }
            KeyError::Encrypted => "it is encrypted; remove the passphrase with `openssl pkey`",
            KeyError::Encoding => "it is not encoded as PKCS #1, PKCS #8 or SEC 1",
        })
    }
}

impl std::error::Error for KeyError {}

/// The well-formed blocks of a file.
pub fn blocks(text: &[u8]) -> Vec<Block> {
    let text = String::from_utf8_lossy(text);
    let mut blocks = Vec::new();
    // The block that has begun, and its base64 so far.
    let mut open: Option<(Block, String)> = None;
    for line in text.split(['\n', '\r']) {
        if let Some(rest) = line.strip_prefix(BEGIN) {
            open = rest.trim_end().strip_suffix("-----").map(|label| {
                let is_encrypted = label.starts_with("ENCRYPTED ");
                (Block { label: label.to_owned(), der: Vec::new(), is_encrypted }, String::new())
            });
        } else if let Some(rest) = line.strip_prefix("-----END ") {
            blocks.extend(open.take().and_then(|(block, base64)| {
                rest.strip_prefix(&block.label)?.strip_prefix("-----")?;
                Some(Block { der: BASE64.decode(base64).ok()?, ..block })
            }));
        } else if let Some((block, base64)) = &mut open {
            if base64.is_empty() && line.contains(':') {
                block.is_encrypted |= line.starts_with("Proc-Type") && line.contains("ENCRYPTED");
            } else {
                base64.extend(line.split_ascii_whitespace());
            }
        }
    }
    blocks
}

/// Whether a file ends inside a block, as it may while it is being written.
pub fn is_truncated(text: &[u8]) -> bool {
    let text = String::from_utf8_lossy(text);
    text.rsplit_once(BEGIN).is_some_and(|(_, last)| !last.contains("-----END "))
}

/// The certificates of a file. As in etcd's CA files, they may have any label. Go finds a leaf
/// only under the usual one, so those come first.
pub fn certificates(text: &[u8]) -> Vec<CertificateDer<'static>> {
    let is_wanted = |it: &Block| it.label == "CERTIFICATE" || Certificate::read(&it.der).is_some();
    let mut blocks = blocks(text);
    blocks.sort_by_key(|it| it.label != "CERTIFICATE");
    blocks.into_iter().filter(is_wanted).map(|block| block.der.into()).collect()
}

/// The first private key whose label ends in `PRIVATE KEY`, as for Go's `tls.X509KeyPair`.
///
/// # Errors
/// There is none that can be read.
pub fn private_key(text: &[u8]) -> Result<PrivateKeyDer<'static>, KeyError> {
    let blocks = blocks(text);
    let keys = || blocks.iter().filter(|block| block.label.ends_with("PRIVATE KEY"));
    keys().find_map(Block::private_key).ok_or_else(|| match keys().next() {
        Some(block) if block.is_encrypted => KeyError::Encrypted,
        Some(_) => KeyError::Encoding,
        None if blocks.is_empty() => KeyError::NoBlock,
        None => KeyError::NoKey,
    })
}

impl Block {
    /// The content as a private key, whatever the label.
    pub fn private_key(&self) -> Option<PrivateKeyDer<'static>> {
        let content = Elements(&self.der).expect_tag(SEQUENCE)?;
        let mut fields = Elements(content);
        // The version. A public key of PKCS #1 has its modulus here.
        fields.expect_tag(INTEGER).filter(|version| version.len() == 1)?;
        // Go ignores bytes after the key.
        let der = element(SEQUENCE, content);
        match fields.next()? {
            (INTEGER, _) => Some(PrivateKeyDer::Pkcs1(der.into())),
            (SEQUENCE, algorithm) => {
                // Go also ignores the version, the attributes and the public key.
                let key = element(OCTET_STRING, fields.expect_tag(OCTET_STRING)?);
                let fields = [element(INTEGER, &[0]), element(SEQUENCE, algorithm), key];
                Some(PrivateKeyDer::Pkcs8(element(SEQUENCE, &fields.concat()).into()))
            }
            (OCTET_STRING, _) => Some(PrivateKeyDer::Sec1(der.into())),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests;
