use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

const EXPORT: &str = r#"{"prefix":"app/","cluster":"cdf818194e3a8c32","revision":8}
{"key":"app/a","value":"Köln 🦀\n"}
{"key_base64":"YXBwLxs=","value_base64":"wps="}
{"key":"app/c","value":"","lease":"-1f","ttl":9}
{"count":3}
"#;

fn parse(input: impl AsRef<[u8]>) -> Result<(Origin, Vec<Record>), String> {
    let mut records = Vec::new();
    let origin = read(input.as_ref(), &mut |record, _| {
        records.push(record);
        Ok(())
    });
    Ok((origin.map_err(|error| error.to_string())?, records))
}

fn encode(header: &Header, records: &[Record]) -> String {
    let mut encoder = Encoder::new(header);
    let first = encoder.take();
    for record in records {
        encoder.push(record);
    }
    first + &encoder.finish()
}

fn record(key: &'static str, value: &'static str, lease: i64, ttl: i64) -> Record {
    Record { key: key.into(), value: value.into(), lease, ttl }
}

fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(unit).collect()
}

#[test]
fn the_format_stays_as_released() {
    let cluster = Some(0xcdf8_1819_4e3a_8c32);
    let header = Header { prefix: "app/".into(), cluster, revision: 8 };
    let records = vec![
        record("app/a", "Köln 🦀\n", 0, 0),
        record("app/\x1b", "\u{9b}", 0, 0),
        record("app/c", "", -31, 9),
    ];
    assert_eq!(encode(&header, &records), EXPORT);
    assert_eq!(parse(EXPORT), Ok((Origin { header: Some(header), cluster }, records)));
}

#[test]
fn files_are_read_as_people_save_them() {
    let objects: Vec<serde_json::Value> =
        EXPORT.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let marked = format!("\u{feff}{}", EXPORT.replace('\n', "\r\n"));
    for variant in [
        marked.clone().into_bytes(),
        utf16(&marked, u16::to_le_bytes),
        utf16(&marked, u16::to_be_bytes),
        format!("\n{}", EXPORT.replace('\n', "\n \n")).into(),
        EXPORT.trim_end().into(),
        EXPORT.replace("\"key\"", "\"Key\"").replace(":3}", ":3.0}").into(),
        objects.iter().flat_map(|it| serde_json::to_vec_pretty(it).unwrap()).collect(),
        serde_json::to_vec_pretty(&objects).unwrap(),
    ] {
        assert_eq!(parse(&variant), parse(EXPORT), "{}", String::from_utf8_lossy(&variant));
    }
}

#[test]
fn characters_of_utf16_may_span_chunks() {
    for padding in ["", " "] {
        let text = format!(r#"{padding}{{"key":"k","value":"{}"}}"#, "🦀".repeat(40_000));
        let marked = utf16(&format!("\u{feff}{text}"), u16::to_le_bytes);
        assert_eq!(parse(marked).unwrap(), parse(&text).unwrap());
    }
}

#[test]
fn an_export_that_is_cut_anywhere_is_refused() {
    let text = EXPORT.trim_end();
    for bytes in [text.into(), utf16(&format!("\u{feff}{text}"), u16::to_le_bytes)] {
        for length in 0..bytes.len() {
            assert!(parse(&bytes[..length]).is_err(), "{length}");
        }
    }
}

#[test]
fn errors_name_the_line_and_the_cause() {
    let first = "{\"key\":\"a\",\"value\":\"1\"}\n\n";
    for (line, reason) in [
        (&br#"{"key":"b","value":"1""#[..], "it is cut"),
        (br#"{"key":"b" "value":"1"}"#, "invalid JSON in column 12"),
        (b"{\"key\":\"b\",\"value\":\"K\xf6ln\"}", "not UTF-8"),
        (br#"{"key":"b"}"#, "no \"value\""),
        (br#"{"key":"","value":""}"#, "the key is empty"),
        (br#"{"key":"b","value":1}"#, "must be a string"),
        (br#"{"key":"b","value":"1","value_base64":""}"#, "does not belong"),
        (br#"{"key":"b","key":"c","value":""}"#, "appears twice"),
        (br#"{"key":"b","value_base64":"!"}"#, "not base64"),
        (br#"{"key":"Yg==","value":"MQ==","mod_revision":2}"#, "unknown field"),
        (br#"{"\u001b":1}"#, r#"unknown field "\u{1b}""#),
        (br#"{"key":"b","value":"","lease":7.5e18}"#, "rounded"),
        (br#"{"key":"b","value":"","ttl":9}"#, "needs \"lease\""),
        (br#"{"prefix":"a"}"#, "must be the first line"),
        (br#"{"count":2}"#, "the file has 1 keys"),
        (br#"{"count":1} {"key":"b","value":""}"#, "continues after its count"),
        (br#"{"header":{},"kvs":[{"key":"Yg=="}],"count":1}"#, "--keys-only"),
        (b"7", "expected an object"),
    ] {
        let error = parse([first.as_bytes(), line].concat()).unwrap_err();
        assert!(error.starts_with("line 3: ") && error.contains(reason), "{error}");
    }
    let outside = parse(EXPORT.replace("app/c", "other")).unwrap_err();
    assert_eq!(outside, "line 4: the key is not under the prefix in the header");
    for unit in [u16::to_le_bytes, u16::to_be_bytes] {
        let error = parse(utf16(EXPORT, unit)).unwrap_err();
        assert!(error.starts_with("line 1: a null character, as in UTF-16"), "{error}");
    }
}

#[test]
fn an_unpaired_surrogate_is_refused() {
    let [before, after] =
        ["\u{feff}{\"key\":\"k\",\"value\":\"", "\"}"].map(|it| utf16(it, u16::to_le_bytes));
    let file = |unit: u16| parse([&before[..], &unit.to_le_bytes(), &after].concat());
    assert_eq!(file(0xfffd).unwrap().1, [record("k", "\u{fffd}", 0, 0)]);
    assert!(file(0xd800).unwrap_err().contains("not UTF-8"));
}

#[test]
fn the_output_of_get_is_read() {
    let output = r#"{"header":{"cluster_id":14841639068965178418,"revision":3},"kvs":[
        {"key":"YQ==","create_revision":2,"mod_revision":2,"version":1,"value":"MQ=="},
        {"key":"Yg==","lease":7587869470816745221}],"more":true,"count":3}"#;
    let origin = Origin { header: None, cluster: Some(14_841_639_068_965_178_418) };
    let records = vec![record("a", "1", 0, 0), record("b", "", 7_587_869_470_816_745_221, 0)];
    assert_eq!(parse(output), Ok((origin, records)));
}

#[test]
fn keys_that_are_still_in_base64_are_refused() {
    let file = |field: &str, keys: &[&str]| {
        let lines = keys.iter().map(|key| format!(r#"{{"{field}":"{key}","value":"MQ=="}}"#));
        parse(lines.collect::<Vec<_>>().concat())
    };
    for keys in [&["L2FwcC96b25l"][..], &["YQ==", "/w==", "////"]] {
        assert!(file("key", keys).unwrap_err().contains("look like base64"));
        assert!(file("key_base64", keys).is_ok());
    }
    for keys in [&["name", "app/port"][..], &["YQ==", "a"], &["YWJj", "name", "port"]] {
        assert!(file("key", keys).is_ok(), "{keys:?}");
    }
}

#[test]
fn the_keys_of_read_write_locks_and_barriers_are_queued() {
    assert!(is_queued(b"l/write/9c-1f", 31) && is_queued(b"l/waiters/9c--1f", -31));
    assert!(is_queued(b"l/read/1799211600000000000", 31));
    assert!(!is_queued(b"l/read/1799211600000000000", 0) && !is_queued(b"l/read/1", 31));
    assert!(!is_queued(b"services/web/host-1f", 31) && !is_queued(b"l/write/9c-1f", 30));
}

#[test]
fn only_a_key_that_ends_with_its_lease_is_queued() {
    assert!(is_queued(b"lock/1f", 31) && is_queued(b"lock/-1f", -31));
    assert!(!is_queued(b"lock/1f", 30) && !is_queued(b"lock/a1f", 31) && !is_queued(b"lock/0", 0));
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn all_bytes_survive_and_none_controls_a_terminal(
        prefix in vec(any::<u8>(), 1..3),
        keys in vec((".*", vec(any::<u8>(), 0..9), any::<i64>(), 0..9_i64), 0..9),
    ) {
        let records: Vec<Record> = keys.into_iter().map(|(value, rest, lease, ttl)| {
            Record { key: [&prefix[..], &rest].concat().into(), value: value.into(), lease, ttl }
        }).collect();
        let header = Header { prefix: prefix.into(), cluster: None, revision: 1 };
        let text = encode(&header, &records);
        prop_assert!(!text.contains(|c: char| c.is_control() && c != '\n'));
        prop_assert_eq!(parse(text), Ok((Origin { header: Some(header), cluster: None }, records)));
    }
}
