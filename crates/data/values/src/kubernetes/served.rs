//! Where the API server sends something other than it stores.

use serde_json::{Map, Value};

/// Fields of a definition that v1beta1 has once if all versions agree, with their names in each version of v1.
const PER_VERSION: [(&str, &str); 4] = [
    ("validation", "schema"),
    ("subresources", "subresources"),
    ("additionalPrinterColumns", "additionalPrinterColumns"),
    ("selectableFields", "selectableFields"),
];

/// Turns a stored object into the one that is served.
pub(super) fn convert(object: &mut Value) {
    let is = |api_version: &str, kind: &str| {
        object["apiVersion"].as_str().is_some_and(|it| it.starts_with(api_version))
            && object["kind"] == kind
    };
    if is("apps/", "StatefulSet") {
        for claim in items(object.pointer_mut("/spec/volumeClaimTemplates")) {
            claim.insert("apiVersion".to_owned(), "v1".into());
            claim.insert("kind".to_owned(), "PersistentVolumeClaim".into());
        }
    } else if is("apiextensions.k8s.io/v1beta1", "CustomResourceDefinition")
        && let Some(Value::Object(spec)) = object.get_mut("spec")
        && is_small_when_repeated(spec)
    {
        definition_to_v1(spec);
        object["apiVersion"] = "apiextensions.k8s.io/v1".into();
    }
}

/// Definitions of custom resources are stored as v1beta1, which is shorter, and served only as v1.
fn definition_to_v1(spec: &mut Map<String, Value>) {
    spec.remove("version");
    spec.retain(|name, value| name != "preserveUnknownFields" || *value == true);
    for (old, new) in PER_VERSION {
        let Some(shared) = spec.remove(old) else { continue };
        items(spec.get_mut("versions"))
            .for_each(|version| drop(version.insert(new.to_owned(), shared.clone())));
    }
    for version in items(spec.get_mut("versions")) {
        for column in items(version.get_mut("additionalPrinterColumns")) {
            let path = column.remove("JSONPath");
            column.extend(path.map(|path| ("jsonPath".to_owned(), path)));
        }
    }
    if let Some(Value::Object(conversion)) = spec.get_mut("conversion") {
        let names = [
            ("webhookClientConfig", "clientConfig"),
            ("conversionReviewVersions", "conversionReviewVersions"),
        ];
        let webhook: Map<_, _> = names
            .iter()
            .filter_map(|(old, new)| Some(((*new).to_owned(), conversion.remove(*old)?)))
            .collect();
        if !webhook.is_empty() {
            conversion.insert("webhook".to_owned(), webhook.into());
        }
    }
}

/// Whether a copy of the shared fields for each version stays within the limit of memory.
fn is_small_when_repeated(spec: &Map<String, Value>) -> bool {
    let versions = spec.get("versions").and_then(Value::as_array).map_or(0, Vec::len);
    let shared: String =
        PER_VERSION.iter().filter_map(|(old, _)| spec.get(*old)).map(Value::to_string).collect();
    crate::limits::fits_as_trees(&shared, versions)
}

/// The objects in a list.
fn items(list: Option<&mut Value>) -> impl Iterator<Item = &mut Map<String, Value>> {
    list.and_then(Value::as_array_mut).into_iter().flatten().filter_map(Value::as_object_mut)
}
