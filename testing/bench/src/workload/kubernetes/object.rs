//! Keys and values of objects as apiservers store them.
//!
//! A value is `k8s\0` and a protobuf message: the type, and the object in bytes. The object begins with its metadata. Most of
//! a real one is text, such as field names and images, so the rest is text here, too. Ids, addresses and times make a part
//! of it differ from that of all other objects, which limits what compression can save.

use std::ops::Range;
use std::sync::LazyLock;

use bytes::{BufMut as _, Bytes, BytesMut};
use prost::encoding::{encode_key, encode_varint, encoded_len_varint};

use crate::keys::Random;

/// A kind of object.
#[derive(Debug)]
pub(super) struct Resource {
    /// Below `/registry/`.
    pub(super) path: &'static str,
    api_version: &'static str,
    kind: &'static str,
    /// Bytes of a value.
    sizes: Range<u64>,
}

pub(super) const LEASES: Resource = Resource {
    path: "leases",
    api_version: "coordination.k8s.io/v1",
    kind: "Lease",
    sizes: 300..450,
};
pub(super) const NODES: Resource =
    Resource { path: "minions", api_version: "v1", kind: "Node", sizes: 10_000..20_000 };
pub(super) const PODS: Resource =
    Resource { path: "pods", api_version: "v1", kind: "Pod", sizes: 3_000..10_000 };
/// They have no cache in apiservers, and so no watches.
const EVENTS: Resource =
    Resource { path: "events", api_version: "v1", kind: "Event", sizes: 900..1_100 };

/// The other kinds of objects that apiservers list and watch, below `/registry/`. Nothing changes them here.
pub(super) const QUIET: [&str; 40] = [
    "configmaps",
    "secrets",
    "services/specs",
    "namespaces",
    "serviceaccounts",
    "services/endpoints",
    "endpointslices",
    "replicasets",
    "deployments",
    "daemonsets",
    "statefulsets",
    "jobs",
    "cronjobs",
    "controllerrevisions",
    "controllers",
    "horizontalpodautoscalers",
    "poddisruptionbudgets",
    "podtemplates",
    "resourcequotas",
    "limitranges",
    "ingress",
    "ingressclasses",
    "networkpolicies",
    "persistentvolumes",
    "persistentvolumeclaims",
    "storageclasses",
    "csinodes",
    "csidrivers",
    "volumeattachments",
    "roles",
    "rolebindings",
    "clusterroles",
    "clusterrolebindings",
    "priorityclasses",
    "runtimeclasses",
    "certificatesigningrequests",
    "mutatingwebhookconfigurations",
    "validatingwebhookconfigurations",
    "apiregistration.k8s.io/apiservices",
    "apiextensions.k8s.io/customresourcedefinitions",
];

const NAMESPACES: u64 = 20;

/// The name and the place of one object.
#[derive(Debug, Clone)]
pub(crate) struct Name {
    resource: &'static Resource,
    namespace: String,
    /// Without the namespace.
    leaf: String,
}

impl Name {
    pub(super) fn lease(node: u64) -> Name {
        let namespace = "kube-node-lease".to_owned();
        Name { resource: &LEASES, namespace, leaf: node_name(node) }
    }

    pub(super) fn node(node: u64) -> Name {
        Name { resource: &NODES, namespace: String::new(), leaf: node_name(node) }
    }

    /// Its key is at a random place among the others, as those of several namespaces and deployments are.
    pub(crate) fn pod(number: u64) -> Name {
        let mut random = Random::new(number);
        let namespace = format!("team-{:02}", random.below(NAMESPACES));
        let deployment = random.next() >> 32;
        Name { resource: &PODS, namespace, leaf: format!("web-{deployment:08x}-{number:07}") }
    }

    /// An event of this pod. `id` makes it unique.
    pub(super) fn event(&self, id: u64) -> Name {
        let leaf = format!("{}.{:016x}", self.leaf, Random::new(id).next());
        Name { resource: &EVENTS, namespace: self.namespace.clone(), leaf }
    }

    pub(crate) fn key(&self) -> Bytes {
        let Name { resource: Resource { path, .. }, namespace, leaf } = self;
        let separator = if namespace.is_empty() { "" } else { "/" };
        format!("/registry/{path}/{namespace}{separator}{leaf}").into()
    }

    /// A value of this object. Each `change` gives another one of the same size.
    pub(crate) fn value(&self, change: u64) -> Bytes {
        let id = self.leaf.bytes().fold(0_u64, |hash, byte| {
            hash.wrapping_mul(0x100_0000_01b3).wrapping_add(u64::from(byte))
        });
        let mut random = Random::new(id);
        let Range { start, end } = self.resource.sizes;
        let size = (start + random.below(end - start)) as usize;

        let mut metadata = BytesMut::new();
        put_field(&mut metadata, 1, self.leaf.as_bytes());
        if !self.namespace.is_empty() {
            put_field(&mut metadata, 3, self.namespace.as_bytes());
        }
        let (high, low) = (random.next(), random.next());
        put_field(&mut metadata, 5, format!("{high:016x}-{low:016x}").as_bytes());
        let changed = Random::new(id ^ change).next();
        put_field(&mut metadata, 12, format!("change {changed:016x}").as_bytes());

        let mut type_meta = BytesMut::new();
        put_field(&mut type_meta, 1, self.resource.api_version.as_bytes());
        put_field(&mut type_meta, 2, self.resource.kind.as_bytes());

        let rest = size.saturating_sub(metadata.len() + type_meta.len() + HEAD_BYTES);
        let start = random.below((TEXT.len() - rest) as u64) as usize;
        let text = &TEXT[start..start + rest];
        let mut out = BytesMut::with_capacity(size + HEAD_BYTES);
        out.extend_from_slice(b"k8s\0");
        put_field(&mut out, 1, &type_meta);
        encode_key(2, prost::encoding::WireType::LengthDelimited, &mut out);
        encode_varint((field_len(metadata.len()) + field_len(rest)) as u64, &mut out);
        put_field(&mut out, 1, &metadata);
        put_field(&mut out, 2, text);
        let text_start = out.len() - rest;
        for part in out[text_start..].as_chunks_mut::<UNIQUE_EVERY_BYTES>().0 {
            let digits =
                random.next().to_le_bytes().into_iter().flat_map(|byte| [byte >> 4, byte & 15]);
            for (byte, digit) in part.iter_mut().zip(digits) {
                *byte = b"0123456789abcdef"[usize::from(digit)];
            }
        }
        out.freeze()
    }
}

/// The magic bytes, and about what the tags and lengths of the fields take.
const HEAD_BYTES: usize = 18;

/// Of so many bytes of text, 16 are hexadecimal digits that only this object has.
const UNIQUE_EVERY_BYTES: usize = 200;

/// What most of a value consists of. No value is longer.
static TEXT: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut random = Random::new(0);
    let mut out = Vec::new();
    while out.len() < 30_000 {
        let (image, digest) = (random.below(100), random.next());
        out.extend_from_slice(b"{\"f:status\":{\"f:conditions\":{\"k:{\\\"type\\\":\\\"Ready\\\"}\":{\"f:lastHeartbeatTime\":{}}}}}");
        out.extend_from_slice(
            format!("registry.example/image-{image}@sha256:{digest:016x}").as_bytes(),
        );
    }
    out
});

fn node_name(node: u64) -> String {
    format!("node-{node:06}")
}

/// The number in the name of a pod, from its key.
pub(super) fn pod_number(key: &[u8]) -> Option<u64> {
    let (_, number) = std::str::from_utf8(key).ok()?.rsplit_once('-')?;
    number.parse().ok()
}

/// All keys of a kind of object.
pub(super) fn range_of(path: &str) -> (Bytes, Bytes) {
    // "0" comes after "/".
    (format!("/registry/{path}/").into(), format!("/registry/{path}0").into())
}

fn put_field(out: &mut BytesMut, tag: u32, content: &[u8]) {
    encode_key(tag, prost::encoding::WireType::LengthDelimited, out);
    encode_varint(content.len() as u64, out);
    out.put_slice(content);
}

/// The length of a field with a tag below 16.
fn field_len(content: usize) -> usize {
    1 + encoded_len_varint(content as u64) + content
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::count_field;

    #[test]
    fn keys_are_where_apiservers_have_them() {
        assert_eq!(Name::node(7).key(), "/registry/minions/node-000007");
        assert_eq!(Name::lease(7).key(), "/registry/leases/kube-node-lease/node-000007");
        let pod = Name::pod(123).key();
        assert!(pod.starts_with(b"/registry/pods/team-"), "{pod:?}");
        assert_eq!(pod_number(&pod), Some(123));
        assert_ne!(Name::pod(1).event(1).key(), Name::pod(1).event(2).key());
        let (start, end) = range_of("pods");
        assert!(start < pod && pod < end);
    }

    #[test]
    fn values_are_protobuf_of_the_usual_size() {
        for number in 0..50 {
            let pod = Name::pod(number);
            for name in [Name::lease(number), Name::node(number), pod.event(number), pod] {
                let value = name.value(number);
                let Range { start, end } = name.resource.sizes;
                let size = value.len() as u64;
                assert!((start - 5..end + 5).contains(&size), "{size} bytes of {name:?}");
                let object = value.strip_prefix(b"k8s\0").unwrap();
                assert_eq!((count_field(object, 1), count_field(object, 2)), (Some(1), Some(1)));
                let changed = name.value(number + 1);
                assert!(changed != value && changed.len() == value.len());
            }
        }
    }
}
