//! Stored values as people read them, for etcdctl and the console.
//!
//! | value | shown as | compared by |
//! |---|---|---|
//! | Kubernetes object of a built-in kind | the YAML of `kubectl get -o yaml` | field |
//! | JSON, also a custom resource | indented JSON | field |
//! | text | it is | line |
//! | encrypted by Kubernetes | "encrypted by …" | size and key |
//! | gzip or zstd | its content | its content |
//! | anything else | a hex dump | size and first difference |
//!
//! Members decode what clients send them, so memory, stack and output are bounded for every input (`limits.rs`).

mod compression;
mod decode;
mod diff;
mod kubernetes;
mod layout;
mod limits;
mod secrets;
mod yaml;

pub use self::decode::decode;
pub use self::secrets::may_hold_secret;

use std::borrow::Cow;

use self::kubernetes::Object;
use self::limits::Unreadable;

/// The format of a value, after decompression.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    Text,
    /// An object or an array. Numbers and words alone are text.
    Json,
    Binary,
    /// A Kubernetes object that is shown as YAML.
    Kubernetes,
    /// A Kubernetes object that is shown as JSON.
    CustomResource,
    Encrypted,
}

/// How Kubernetes objects are shown.
#[derive(Debug, Clone, Copy, Default)]
pub struct Options {
    /// The mod revision of the key, which Kubernetes calls the resource version; 0 leaves it out.
    pub revision: i64,
    pub shows_managed_fields: bool,
    /// Whether the data of a Secret is replaced by "(hidden)".
    pub hides_secrets: bool,
}

/// A decoded value.
#[derive(Debug)]
pub struct Readable<'a> {
    /// Decompressed, if the value was compressed.
    bytes: Cow<'a, [u8]>,
    content: Content,
}

#[derive(Debug)]
enum Content {
    Text,
    Json,
    /// With the reason, if the value looks like one of the other formats.
    Binary(Option<Unreadable>),
    Object(Object),
    /// "encrypted by …"
    Encrypted(String),
}

impl<'a> Readable<'a> {
    /// Detects the format of a value, and decodes it.
    pub fn new(value: &'a [u8]) -> Self {
        let bytes = match compression::unpack(value) {
            Ok(bytes) => bytes,
            Err(why) => return Self { bytes: value.into(), content: Content::Binary(Some(why)) },
        };
        Self { content: detect(&bytes), bytes }
    }

    pub fn format(&self) -> Format {
        match &self.content {
            Content::Text => Format::Text,
            Content::Json => Format::Json,
            Content::Binary(_) => Format::Binary,
            Content::Object(object) if object.is_custom() => Format::CustomResource,
            Content::Object(_) => Format::Kubernetes,
            Content::Encrypted(_) => Format::Encrypted,
        }
    }

    pub fn is_compressed(&self) -> bool {
        matches!(self.bytes, Cow::Owned(_))
    }

    /// Whether this is a Kubernetes Secret, for which [`Options::hides_secrets`] makes a difference.
    pub fn is_secret(&self) -> bool {
        matches!(&self.content, Content::Object(object) if object.is_secret())
    }

    /// One line about the value: which object it is, who encrypted it, or why it cannot be read. Otherwise empty.
    pub fn summary(&self) -> String {
        match &self.content {
            Content::Text | Content::Json | Content::Binary(None) => String::new(),
            Content::Binary(Some(why)) => why.to_string(),
            Content::Object(object) => object.summary(),
            Content::Encrypted(by) => by.clone(),
        }
    }

    /// The value in the form that suits its format, without a newline at the end.
    pub fn text(&self, options: Options) -> String {
        match &self.content {
            Content::Text => self.plain().to_owned(),
            Content::Json => layout::indented(self.plain()),
            Content::Binary(_) => layout::dump(&self.bytes),
            Content::Object(object) if object.is_custom() => self.json(options).unwrap_or_default(),
            Content::Object(object) => object.yaml(options),
            Content::Encrypted(by) => by.clone(),
        }
    }

    /// A Kubernetes object as `kubectl get -o yaml` prints it.
    pub fn yaml(&self, options: Options) -> Option<String> {
        self.object().map(|object| object.yaml(options))
    }

    /// A Kubernetes object as indented JSON. A custom resource that is stored as JSON keeps all fields in their order.
    pub fn json(&self, options: Options) -> Option<String> {
        let object = self.object()?;
        if object.is_custom() && !self.plain().is_empty() {
            return Some(layout::indented(self.plain()));
        }
        Some(layout::indented(&object.shown(options).to_string()))
    }

    /// What has changed since the `old` value, one line each. Without an old value everything is new.
    pub fn changes(&self, old: Option<&Readable<'_>>, options: Options) -> Vec<String> {
        diff::describe(old, self, options)
    }

    fn object(&self) -> Option<&Object> {
        if let Content::Object(object) = &self.content { Some(object) } else { None }
    }

    /// The bytes as text; empty if they are not UTF-8.
    fn plain(&self) -> &str {
        std::str::from_utf8(&self.bytes).unwrap_or_default()
    }
}

fn detect(bytes: &[u8]) -> Content {
    if let Some(by) = kubernetes::encryption(bytes) {
        return Content::Encrypted(by);
    }
    if let Some(object) = Object::from_binary(bytes) {
        return object.map_or_else(|why| Content::Binary(Some(why)), Content::Object);
    }
    let Ok(text) = std::str::from_utf8(bytes) else {
        return Content::Binary(None);
    };
    if text.trim_start().starts_with(['{', '[']) && limits::is_shallow_json(text) {
        return Object::from_json(text).map_or(Content::Json, Content::Object);
    }
    let is_readable = |c: char| !c.is_control() || matches!(c, '\n' | '\r' | '\t');
    if text.chars().all(is_readable) { Content::Text } else { Content::Binary(None) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_are_detected() {
        let format = |value: &[u8]| Readable::new(value).format();
        assert_eq!(format(b"12"), Format::Text);
        assert_eq!(format(b"{not json"), Format::Text);
        assert_eq!(format(b"[1]"), Format::Json);
        assert_eq!(format("grüße\tx\n".as_bytes()), Format::Text);
        assert_eq!(format(b"a\0"), Format::Binary);
        assert_eq!(format(b"\xff"), Format::Binary);
        assert_eq!(format(b""), Format::Text);
    }

    #[test]
    fn json_that_is_nested_too_deeply_is_text() {
        let deep = ["[".repeat(500_000), "]".repeat(500_000)].concat();
        let value = Readable::new(deep.as_bytes());
        assert_eq!(value.text(Options::default()), deep);
        assert_eq!(value.changes(None, Options::default()).len(), 1);
    }
}
