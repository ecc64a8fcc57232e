//! Objects as Kubernetes stores them: in protobuf, JSON or CBOR, or encrypted.

mod cbor;
mod protobuf;
mod schema;
mod served;
#[cfg(test)]
mod tests;
mod wire;

use serde_json::{Map, Value};

use self::schema::SCHEMA;
use crate::limits::{Budget, Unreadable};
use crate::{Options, yaml};

const PROTOBUF: &[u8] = b"k8s\0";
const CBOR: &[u8] = b"\xd9\xd9\xf7";
const ENCRYPTED: &[u8] = b"k8s:enc:";
/// Built-in groups that are always stored as JSON, and so are not in the table of fields.
const JSON_GROUPS: [&str; 2] = ["apiextensions.k8s.io/", "apiregistration.k8s.io/"];
/// The fields of a Secret that are shown although its data is hidden. All others may hold it: `kubectl apply` copies
/// it to an annotation.
const PUBLIC_FIELDS: [&str; 5] = ["apiVersion", "kind", "metadata", "type", "immutable"];
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
pub(crate) const HIDDEN: &str = "(hidden)";

/// An object, as the JSON that the API server makes of it.
#[derive(Debug)]
pub(crate) struct Object {
    /// A JSON object.
    fields: Value,
    is_custom: bool,
}

/// "encrypted by …", if Kubernetes has encrypted the value. It begins with `k8s:enc:<provider>:<version>:<name>:`.
pub(crate) fn encryption(value: &[u8]) -> Option<String> {
    let parts: Vec<_> = value.strip_prefix(ENCRYPTED)?.splitn(4, |byte| *byte == b':').collect();
    let [provider, version, name, _] = parts[..] else { return None };
    let (version, name) = (version.escape_ascii(), name.escape_ascii());
    Some(match provider {
        b"kms" => format!("encrypted by KMS {version} provider {name}"),
        other => format!("encrypted by {} with key {name}", other.escape_ascii()),
    })
}

/// Whether the field at this path of a Secret holds secret data.
pub(crate) fn is_secret_path(path: &str) -> bool {
    let first = path.split(['.', '[']).next().unwrap_or_default();
    !PUBLIC_FIELDS.contains(&first) || path.ends_with(LAST_APPLIED)
}

impl Object {
    /// `None` if the value has none of Kubernetes' binary formats.
    pub(crate) fn from_binary(value: &[u8]) -> Option<Result<Self, Unreadable>> {
        if let Some(envelope) = value.strip_prefix(PROTOBUF) {
            let object = |fields: Map<_, _>| Object { fields: fields.into(), is_custom: false };
            return Some(protobuf::decode(envelope).map(object));
        }
        cbor::decode(value.strip_prefix(CBOR)?)
            .map(|fields| Self::stored(fields.into()))
            .transpose()
    }

    /// `None` if no API server has stored this JSON.
    pub(crate) fn from_json(json: &str) -> Option<Self> {
        if !json.contains("\"apiVersion\"") {
            return None;
        }
        Self::stored(Budget::new().parse_json(json.as_bytes()).ok()?)
    }

    /// A manifest that a user has stored has no UID, and stays what it is.
    fn stored(fields: Value) -> Option<Self> {
        let (api_version, kind) = (fields["apiVersion"].as_str()?, fields["kind"].as_str()?);
        fields["metadata"]["uid"].as_str()?;
        let is_custom = SCHEMA.kind(api_version, kind).is_none()
            && !JSON_GROUPS.iter().any(|group| api_version.starts_with(group));
        Some(Object { fields, is_custom })
    }

    pub(crate) fn is_custom(&self) -> bool {
        self.is_custom
    }

    pub(crate) fn is_secret(&self) -> bool {
        self.fields["apiVersion"] == "v1" && self.fields["kind"] == "Secret"
    }

    /// Such as "Pod default/web".
    pub(crate) fn summary(&self) -> String {
        let metadata = &self.fields["metadata"];
        let name: Vec<_> =
            ["namespace", "name"].iter().filter_map(|it| metadata[it].as_str()).collect();
        let kind = self.fields["kind"].as_str().unwrap_or_default();
        format!("{kind} {}", name.join("/")).trim_end().to_owned()
    }

    pub(crate) fn yaml(&self, options: Options) -> String {
        yaml::write(&self.shown(options))
    }

    /// The object as kubectl shows it.
    pub(crate) fn shown(&self, options: Options) -> Value {
        let mut shown = self.fields.clone();
        if let Some(Value::Object(metadata)) = shown.get_mut("metadata") {
            if options.revision > 0 {
                metadata.insert("resourceVersion".to_owned(), options.revision.to_string().into());
            }
            if !options.shows_managed_fields {
                metadata.remove("managedFields");
            }
        }
        served::convert(&mut shown);
        if options.hides_secrets && self.is_secret() {
            hide(&mut shown);
        }
        shown
    }
}

fn hide(secret: &mut Value) {
    let annotations = secret.pointer_mut("/metadata/annotations");
    if let Some(applied) = annotations.and_then(|annotations| annotations.get_mut(LAST_APPLIED)) {
        *applied = HIDDEN.into();
    }
    for (name, value) in secret.as_object_mut().into_iter().flatten() {
        match value {
            _ if !is_secret_path(name) => {}
            Value::Object(data) => data.values_mut().for_each(|value| *value = HIDDEN.into()),
            other => *other = HIDDEN.into(),
        }
    }
}
