//! Recognizes values that may hold a secret, so that a preview can hide them.

use crate::{Content, Readable};

/// The words by which the console hides a value or a field, without separators.
const WORDS: [&str; 9] = [
    "secret",
    "pass",
    "pwd",
    "token",
    "credential",
    "authorization",
    "privatekey",
    "apikey",
    "accesskey",
];

/// Whether the key or the value mentions a secret, or the value has `user:password@`. This hides
/// more than the console does, which finds the single fields.
pub fn may_hold_secret(key: &[u8], value: &Readable<'_>) -> bool {
    if matches!(value.content, Content::Binary(_) | Content::Encrypted(_)) {
        return false;
    }
    let text = String::from_utf8_lossy(&value.bytes);
    let has_login = |word: &str| word.split_once(':').is_some_and(|(_, rest)| rest.contains('@'));
    // An escape may spell a word in JSON.
    let may_be_escaped =
        ["\\u004", "\\u005", "\\u006", "\\u007"].iter().any(|it| text.contains(it));
    has_word(key)
        || has_word(&value.bytes)
        || may_be_escaped
        || text.split([' ', '"', '\n']).any(has_login)
}

fn has_word(bytes: &[u8]) -> bool {
    let letters = bytes.iter().filter(|byte| !b"-_. ".contains(byte));
    let text: String = letters.map(|byte| char::from(byte.to_ascii_lowercase())).collect();
    WORDS.iter().any(|word| text.contains(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_recognized_by_key_field_and_url() {
        let is_secret = |key: &str, value: &str| {
            may_hold_secret(key.as_bytes(), &Readable::new(value.as_bytes()))
        };
        assert!(is_secret("app/API_KEY", "1") && is_secret("a", r#"{"dbPassword":"1"}"#));
        assert!(is_secret("a", "app:1/2@tcp(db)/x") && is_secret("a", "-----BEGIN PRIVATE KEY"));
        assert!(!is_secret("app/config", r#"{"replicas":3,"url":"https://web/","mail":"a@b"}"#));
    }
}
