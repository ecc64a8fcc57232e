//! Objects that are put together by hand. `interop/kubernetes` has random ones of every kind.

use prost::encoding::{bytes, int64};

use crate::{Format, Options, Readable};

fn field(number: u32, parts: &[&[u8]]) -> Vec<u8> {
    let mut out = Vec::new();
    bytes::encode(number, &parts.concat(), &mut out);
    out
}

fn int(number: u32, value: i64) -> Vec<u8> {
    let mut out = Vec::new();
    int64::encode(number, &value, &mut out);
    out
}

fn entry(number: u32, key: &str, value: &str) -> Vec<u8> {
    field(number, &[&field(1, &[key.as_bytes()]), &field(2, &[value.as_bytes()])])
}

fn stored(api_version: &str, kind: &str, fields: &[&[u8]]) -> Vec<u8> {
    [b"k8s\0", &entry(1, api_version, kind)[..], &field(2, fields)].concat()
}

/// With a name, a namespace, a creation time and one manager of fields.
fn metadata(manager: &str, more: &[u8]) -> Vec<u8> {
    let (created, managed) = (field(8, &[&int(1, 86_400)]), entry(17, manager, "Update"));
    field(
        1,
        &[&field(1, &[b"web"]), &field(2, &[]), &field(3, &[b"shop"]), &created, &managed, more],
    )
}

fn pod(manager: &str, containers: &[(&str, &str)]) -> Vec<u8> {
    let containers: Vec<_> = containers.iter().flat_map(|it| entry(2, it.0, it.1)).collect();
    // The grace period is optional, so its zero is shown; the host's network is a plain boolean.
    let spec = field(2, &[&containers, &int(4, 0), &int(11, 0)]);
    stored("v1", "Pod", &[&metadata(manager, &[]), &spec])
}

fn secret(password: &str) -> Vec<u8> {
    let applied = entry(12, super::LAST_APPLIED, &format!("{password}\n"));
    stored("v1", "Secret", &[&metadata("kubectl", &applied), &entry(2, "password", password)])
}

fn text(value: &[u8]) -> String {
    Readable::new(value).text(Options::default())
}

fn changes(old: &[u8], new: &[u8], options: Options) -> Vec<String> {
    Readable::new(new).changes(Some(&Readable::new(old)), options)
}

#[test]
fn a_pod_reads_as_in_kubectl() {
    let value = pod("kubectl", &[("app", "app:1")]);
    let value = Readable::new(&value);
    let expected = "\
apiVersion: v1
kind: Pod
metadata:
  creationTimestamp: \"1970-01-02T00:00:00Z\"
  name: web
  namespace: shop
  resourceVersion: \"7\"
spec:
  containers:
  - image: app:1
    name: app
  terminationGracePeriodSeconds: 0";
    assert_eq!(value.text(Options { revision: 7, ..Options::default() }), expected);
    assert_eq!(value.summary(), "Pod shop/web");
    let all = value.text(Options { shows_managed_fields: true, ..Options::default() });
    assert!(all.contains("  managedFields:\n  - manager: kubectl\n"), "{all}");
}

#[test]
fn unknown_fields_and_kinds_keep_their_numbers() {
    // A name that is a number, and fields from a later release.
    let later = [int(1, 5), int(90, -1), int(90, 2), entry(91, "a", "b"), field(92, &[b"\xff"])];
    let expected = "\
apiVersion: v1
kind: Pod
metadata:
  \"1\": 5
  \"90\":
  - -1
  - 2
  \"91\":
    \"1\": a
    \"2\": b
  \"92\": /w==";
    assert_eq!(text(&stored("v1", "Pod", &[&field(1, &[&later.concat()])])), expected);
    let route = stored("example.com/v1", "Route", &[&entry(1, "web", ""), &field(2, &[b"x"])]);
    assert_eq!(
        text(&route),
        "\"2\": x\napiVersion: example.com/v1\nkind: Route\nmetadata:\n  name: web"
    );
}

#[test]
fn list_items_are_compared_by_their_names() {
    let changed =
        |old: &[_], new: &[_]| changes(&pod("a", old), &pod("b", new), Options::default());
    assert_eq!(
        changed(&[("app", "1")], &[("proxy", "9"), ("app", "2")]),
        [
            "~ spec.containers[app].image: \"1\" → \"2\"",
            "+ spec.containers[proxy].image: \"9\"",
            "+ spec.containers[proxy].name: \"proxy\"",
        ]
    );
    assert_eq!(
        changed(&[("a", "1"), ("b", "1")], &[("b", "1"), ("a", "1")]),
        ["~ spec.containers: order a, b → b, a"]
    );
    assert_eq!(changed(&[], &[]), ["= same object, except for managedFields or its encoding"]);
}

#[test]
fn files_in_an_object_are_compared_by_line() {
    let map = |file| stored("v1", "ConfigMap", &[&entry(2, "app.conf", file)]);
    assert_eq!(
        changes(&map("a\nb\nc\n"), &map("a\n\x1bx\nc\n"), Options::default()),
        ["~ data.app.conf:", "-   b", "+   \\u{1b}x"]
    );
}

#[test]
fn secrets_are_hidden_on_request() {
    let hiding = Options { hides_secrets: true, ..Options::default() };
    let (old, new) = (secret("first"), secret("second"));
    assert!(text(&old).contains("password: Zmlyc3Q="));
    let value = Readable::new(&old);
    let created = value.changes(None, hiding).join("\n");
    for shown in [value.text(hiding), value.json(hiding).unwrap(), created] {
        assert!(shown.contains("password") && shown.contains("(hidden)"), "{shown}");
        assert!(!shown.contains("first") && !shown.contains("Zmlyc3Q"), "{shown}");
    }
    let last_applied =
        format!("~ metadata.annotations.{}: (hidden) → (hidden)", super::LAST_APPLIED);
    assert_eq!(
        changes(&old, &new, hiding),
        ["~ data.password: (hidden) → (hidden)", &last_applied]
    );
    for other in [&b"text"[..], b"{}", b"\xff", b"k8s:enc:aesgcm:v1:key:\xff"] {
        let both = [changes(&old, other, hiding), changes(other, &old, hiding)].concat().concat();
        assert!(!both.contains("first") && !both.contains("Zmlyc3Q"), "{both}");
    }
}

#[test]
fn encrypted_values_name_their_key() {
    let (old, new) = (b"k8s:enc:aescbc:v1:old:\x01:\x02", b"k8s:enc:kms:v2:vault:\x03");
    assert_eq!(text(old), "encrypted by aescbc with key old");
    assert_eq!(
        changes(old, new, Options::default()),
        [
            "~ 25 bytes, encrypted by aescbc with key old → 22 bytes, encrypted by KMS v2 provider vault"
        ]
    );
}

#[test]
fn only_built_in_kinds_in_json_become_yaml() {
    let json = |api_version: &str, uid: &str| {
        format!(
            r#"{{"kind":"APIService","apiVersion":"{api_version}","metadata":{{"{uid}":"1"}}}}"#
        )
    };
    let format = |json: String| Readable::new(json.as_bytes()).format();
    assert_eq!(format(json("apiregistration.k8s.io/v1", "uid")), Format::Kubernetes);
    assert_eq!(format(json("apiregistration.k8s.io/v1", "name")), Format::Json);
    assert_eq!(format(json("example.com/v1", "uid")), Format::CustomResource);
    assert!(text(json("example.com/v1", "uid").as_bytes()).starts_with("{\n  \"kind\""));
}

#[test]
fn definitions_are_shown_in_the_version_that_is_served() {
    let stored = br#"{"apiVersion":"apiextensions.k8s.io/v1beta1","kind":"CustomResourceDefinition","metadata":{"uid":"a"},
        "spec":{"version":"v1","versions":[{"name":"v1"},{"name":"v2"}],"preserveUnknownFields":false,"validation":{},
        "additionalPrinterColumns":[{"JSONPath":".a"}],"conversion":{"webhookClientConfig":{}}}}"#;
    let expected = "\
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  uid: a
spec:
  conversion:
    webhook:
      clientConfig: {}
  versions:
  - additionalPrinterColumns:
    - jsonPath: .a
    name: v1
    schema: {}
  - additionalPrinterColumns:
    - jsonPath: .a
    name: v2
    schema: {}";
    assert_eq!(text(stored), expected);
}

#[test]
fn custom_resources_in_cbor_are_json() {
    let value = b"\xd9\xd9\xf7\xa4\x44kind\x41K\x4aapiVersion\x44a/v1\x48metadata\xa1\x43uid\x411\
                  \x41x\x86\x19\x01\x00\x29\xf5\xf6\xf9\xbe\x00\xd6\x41\xff";
    let shown: String = text(value).split_whitespace().collect();
    let expected = r#"{"apiVersion":"a/v1","kind":"K","metadata":{"uid":"1"},"x":[256,-10,true,null,-1.5,"/w=="]}"#;
    assert_eq!(shown, expected);
}

#[test]
fn damaged_and_oversized_objects_are_dumped_with_the_reason() {
    let whole = pod("kubectl", &[("app", "app:1")]);
    let many = stored("v1", "Pod", &[&field(2, &[&field(2, &[]).repeat(100_000)])]);
    let deep = [&b"\xd9\xd9\xf7"[..], &vec![0x81; 100_000]].concat();
    let controls = stored("v1", "ConfigMap", &[&entry(2, "a", &"\x01".repeat(1_200_000))]);
    for (value, why) in [
        (&controls[..], "too large to decode"),
        (&whole[..whole.len() - 1], "damaged protobuf"),
        (&many, "too large to decode"),
        (&deep, "too large to decode"),
    ] {
        let value = Readable::new(value);
        assert_eq!((value.format(), value.summary().as_str()), (Format::Binary, why));
    }
}
