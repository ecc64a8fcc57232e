//! Stored values, as etcdctl and the console show them.

use prost::encoding::bytes;
use retcd_values::{Format, Options, Readable};

/// Two versions of a value.
pub(crate) fn readable(input: &[u8]) -> bool {
    let versions: Vec<_> = crate::parts(input).take(2).map(Readable::new).collect();
    let options = Options { revision: 1, shows_managed_fields: true, hides_secrets: true };
    for value in &versions {
        let _ = (value.text(options), value.yaml(options), value.json(options), value.summary());
        let _ = (value.changes(None, options), value.changes(versions.first(), options));
    }
    versions.iter().any(|value| value.format() != Format::Binary)
}

pub(crate) fn examples() -> Vec<Vec<u8>> {
    let field = |number, content: &[u8]| {
        let mut out = Vec::new();
        bytes::encode(number, &content.to_vec(), &mut out);
        out
    };
    let pair = |first: &[u8], second: &[u8]| [field(1, first), field(2, second)].concat();
    let object = |kind: &[u8], text: &[u8]| {
        // A name, a creation time, and managed fields with JSON.
        let managed = field(17, &field(7, &field(1, br#"{"f:a10":{},"f:a9":[1.5]}"#)));
        let metadata =
            [field(1, b"2031-02-03T04:05:06+01:00"), field(8, b"\x08\x01"), managed].concat();
        let object = pair(&metadata, &field(2, &pair(b"app", text)));
        [b"k8s\0", &pair(&pair(b"v1", kind), &object)[..]].concat()
    };
    let definition = br#"{"apiVersion":"apiextensions.k8s.io/v1beta1","kind":"CustomResourceDefinition",
        "metadata":{"uid":"1"},"spec":{"versions":[{"name":"v1"}],"validation":{},"conversion":{}}}"#;
    let cbor = b"\xd9\xd9\xf7\xa4\x44kind\x41K\x4aapiVersion\x41a\x48metadata\xa1\x43uid\x411\x41x\x82\xf9\xbe\x00\xd6\x41a";
    [
        [object(b"Pod", b"a\nb\n"), object(b"Pod", b"a\nc\n")],
        [object(b"Secret", b"1:20"), object(b"Other", b"'x': y")],
        [definition.to_vec(), cbor.to_vec()],
        [b"k8s:enc:kms:v2:vault:x".to_vec(), b"[[1], {}]".to_vec()],
    ]
    .iter()
    .map(|versions| crate::joined(versions))
    .collect()
}
