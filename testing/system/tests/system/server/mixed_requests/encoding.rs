//! Other valid encodings of a request: explicit defaults, repeated and unknown fields, messages in
//! two parts, and any order of the fields.

use std::sync::LazyLock;

use prost::encoding::{bytes, uint64};
use prost_reflect::{DescriptorPool, DynamicMessage, FieldDescriptor, ReflectMessage, Value};
use retcd_checkers::Rng;

const UNKNOWN_FIELDS: [u32; 3] = [99, 7001, 7002];

static DESCRIPTORS: LazyLock<DescriptorPool> = LazyLock::new(|| {
    let path =
        concat!(env!("CARGO_MANIFEST_DIR"), "/../../crates/api/src/generated/descriptors.bin");
    DescriptorPool::decode(&*std::fs::read(path).unwrap()).unwrap()
});

/// `method` is a name such as `KV/Put`.
pub(super) fn vary(method: &str, request: &[u8], rng: &mut Rng) -> Vec<u8> {
    if rng.one_in(3) {
        return request.to_vec();
    }
    let (service, method) = method.split_once('/').unwrap();
    let service = DESCRIPTORS.get_service_by_name(&format!("etcdserverpb.{service}")).unwrap();
    let input = service.methods().find(|it| it.name() == method).unwrap().input();
    fields(&DynamicMessage::decode(input, request).unwrap(), rng).concat()
}

/// The encoded fields of a message, shuffled.
fn fields(message: &DynamicMessage, rng: &mut Rng) -> Vec<Vec<u8>> {
    let mut all = Vec::new();
    for field in message.descriptor().fields() {
        if message.has_field(&field) || !field.supports_presence() && rng.one_in(3) {
            let mut encoded = Vec::new();
            encode(&field, &message.get_field(&field), rng, &mut encoded);
            all.insert(rng.index(all.len() + 1), encoded);
        }
    }
    if rng.one_in(5) {
        let mut unknown = Vec::new();
        uint64::encode(UNKNOWN_FIELDS[rng.index(UNKNOWN_FIELDS.len())], &5001, &mut unknown);
        all.insert(rng.index(all.len() + 1), unknown);
    }
    all
}

fn encode(field: &FieldDescriptor, value: &Value, rng: &mut Rng, out: &mut Vec<u8>) {
    let (tag, is_repeated) = (field.number(), !field.is_list() && rng.one_in(10));
    // The last value of a repeated scalar counts.
    let skipped = usize::from(!is_repeated);
    let put_number = |out: &mut Vec<u8>, number: u64| {
        [1, number][skipped..].iter().for_each(|it| uint64::encode(tag, it, out));
    };
    let put_text = |out: &mut Vec<u8>, text: &[u8]| {
        [b"c".to_vec(), text.to_vec()][skipped..].iter().for_each(|it| bytes::encode(tag, it, out));
    };
    match value {
        Value::List(items) => items.iter().for_each(|item| encode(field, item, rng, out)),
        Value::Message(message) => {
            let fields = fields(message, rng);
            let (first, rest) = fields.split_at(usize::from(is_repeated).min(fields.len()));
            [first, rest][skipped..].iter().for_each(|it| bytes::encode(tag, &it.concat(), out));
        }
        Value::Bytes(text) => put_text(out, text),
        Value::String(text) => put_text(out, text.as_bytes()),
        Value::Bool(is_set) => put_number(out, u64::from(*is_set) << rng.below(40)),
        Value::I64(number) => put_number(out, number.cast_unsigned()),
        Value::EnumNumber(number) => put_number(out, i64::from(*number).cast_unsigned()),
        other => panic!("no request has a field like {other:?}"),
    }
}
