//! Ballast: keys that make a database large. The checkers see a hash in the place of each value.

use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;

use retcd_api::etcdserverpb::PutRequest;
use retcd_api::etcdserverpb::kv_client::KvClient;
use retcd_api::mvccpb::Event;
use retcd_checkers::Rng;
use retcd_checkers::history::{Answer, Op, Outcome, Record};
use tokio::task::JoinSet;

use super::Shared;

const PREFIX: &str = "ballast/";
const VALUE_BYTES: usize = 4096;
const WRITERS: usize = 64;

/// Writes values that cannot be compressed. Returns the operations.
pub(super) async fn write(shared: &Arc<Shared>, bytes: usize) -> Vec<Record> {
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let shared = shared.clone();
        writers.spawn(async move {
            let (mut records, mut dice) = (Vec::new(), Rng::random());
            for number in (writer..bytes.div_ceil(VALUE_BYTES)).step_by(WRITERS) {
                records.push(put(&shared, writer, format!("{PREFIX}{number}"), &mut dice).await);
            }
            records
        });
    }
    writers.join_all().await.concat()
}

async fn put(shared: &Shared, client: usize, key: String, dice: &mut Rng) -> Record {
    let value: Vec<u8> = (0..VALUE_BYTES / 8).flat_map(|_| dice.number().to_le_bytes()).collect();
    let op = Op::Put { key: key.clone(), value: hash(&value) };
    let request = PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() };
    let called = shared.now();
    let response = KvClient::new(shared.targets.pick(client)).put(request).await;
    let header = response.expect("a healthy cluster takes a put").into_inner().header;
    let revision = header.expect("every response has a header").revision;
    let outcome = Outcome::Ok(Answer::Written { revision });
    Record { client, op, called, returned: shared.now(), outcome }
}

/// The event as the checkers see it.
pub(super) fn short(mut event: Event) -> Event {
    if let Some(kv) = event.kv.as_mut().filter(|kv| kv.key.starts_with(PREFIX.as_bytes())) {
        kv.value = hash(&kv.value).into();
    }
    event
}

fn hash(value: &[u8]) -> String {
    let mut hasher = DefaultHasher::new();
    hasher.write(value);
    format!("{:x}", hasher.finish())
}
