//! [`Keys`]: what encrypts a backup.

use std::path::Path;

use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use retcd_storage::encryption::{KEY_BYTES, parse_keys};

use crate::Error;

/// The first one encrypts, and each of them decrypts, so a key can be replaced while the backup is in use.
pub struct Keys {
    keys: Vec<RandomizedNonceKey>,
    pub(crate) allows_unencrypted: bool,
}

impl std::fmt::Debug for Keys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} keys", self.keys.len())
    }
}

impl Keys {
    /// Reads a file with keys of 32 bytes, one after the other; or with lines of 64 hexadecimal digits or base64.
    ///
    /// # Errors
    /// Another content; I/O.
    pub fn read(path: &Path) -> Result<Self, Error> {
        let content = std::fs::read(path).map_err(Error::io("read", path))?;
        let keys = parse(&content).and_then(|keys| Self::new(&keys));
        keys.ok_or_else(|| Error::KeyFile { path: path.to_owned() })
    }

    pub(crate) fn new(keys: &[[u8; KEY_BYTES]]) -> Option<Self> {
        let key = |key: &[u8; KEY_BYTES]| RandomizedNonceKey::new(&AES_256_GCM, key).ok();
        let keys = keys.iter().map(key).collect::<Option<Vec<_>>>()?;
        (!keys.is_empty()).then_some(Keys { keys, allows_unencrypted: false })
    }

    /// Trusts also what nobody has encrypted: a backup from the time before it had a key.
    #[must_use]
    pub fn allow_unencrypted(self) -> Self {
        Keys { allows_unencrypted: true, ..self }
    }

    /// Encrypts in place, and returns the nonce.
    pub(crate) fn seal(&self, covered: &[u8], body: &mut Vec<u8>) -> Option<[u8; NONCE_LEN]> {
        let nonce = self.keys.first()?.seal_in_place_append_tag(Aad::from(covered), body).ok()?;
        Some(*nonce.as_ref())
    }

    /// The number of the right key, and the text; `None` if it was encrypted with none of these keys, or is damaged.
    pub(crate) fn open(
        &self,
        nonce: &[u8; NONCE_LEN],
        covered: &[u8],
        sealed: &[u8],
    ) -> Option<(usize, Vec<u8>)> {
        self.keys.iter().enumerate().find_map(|(number, key)| {
            let mut body = sealed.to_vec();
            let nonce = Nonce::assume_unique_for_key(*nonce);
            let length = key.open_in_place(nonce, Aad::from(covered), &mut body).ok()?.len();
            body.truncate(length);
            Some((number, body))
        })
    }
}

fn parse(content: &[u8]) -> Option<Vec<[u8; KEY_BYTES]>> {
    parse_keys(content).filter(|list| list.encrypts).map(|list| list.keys)
}

#[cfg(test)]
mod tests {
    use base64::Engine;

    use super::*;

    #[test]
    fn a_key_file_may_be_text() {
        let key: [u8; 32] = std::array::from_fn(|at| u8::try_from(at * 8 + 3).unwrap());
        let digits = key.map(|byte| format!("{byte:02X}")).concat();
        let one = Some(vec![key]);
        assert_eq!(parse(&key), one);
        assert_eq!(parse(format!("\u{feff}{digits}\r\n").as_bytes()), one);
        assert_eq!(parse(digits.to_lowercase().as_bytes()), one);
        let text = base64::engine::general_purpose::STANDARD.encode(key);
        assert_eq!(parse(format!("{text}\n").as_bytes()), one);
        assert_eq!(parse(text.trim_end_matches('=').as_bytes()), one);
        assert_eq!(parse(b"secret"), None);
        assert_eq!(parse(&[b'x'; 96]), None);
    }

    #[test]
    fn files_with_a_key_each_can_be_joined() {
        let [new, old]: [[u8; 32]; 2] =
            [7, 9].map(|factor| std::array::from_fn(|at| (at * factor + 100).to_le_bytes()[0]));
        let both = Some(vec![new, old]);
        assert_eq!(parse(&[new, old].concat()), both);
        let digits = |key: [u8; 32]| key.map(|byte| format!("{byte:02x}")).concat();
        assert_eq!(parse(format!("{}\r\n\n{}\n", digits(new), digits(old)).as_bytes()), both);
        assert_eq!(parse(format!("{}\nsecret\n", digits(new)).as_bytes()), None);
    }

    #[test]
    fn the_first_key_encrypts_and_each_decrypts() {
        let keys = |numbers: &[u8]| {
            Keys::new(&numbers.iter().map(|number| [*number; 32]).collect::<Vec<_>>()).unwrap()
        };
        let mut body = b"text".to_vec();
        let nonce = keys(&[2, 1]).seal(b"head", &mut body).unwrap();
        assert_eq!(keys(&[3, 2]).open(&nonce, b"head", &body), Some((1, b"text".to_vec())));
        assert_eq!(keys(&[1, 3]).open(&nonce, b"head", &body), None);
        assert_eq!(keys(&[2]).open(&nonce, b"other", &body), None);
    }
}
