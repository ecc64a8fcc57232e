//! The objects of the cluster, and their revisions.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::Result;
use bytes::Bytes;
use retcd_api::etcdserverpb::{PutRequest, RangeRequest, RangeResponse, TxnRequest};
use tokio::task::JoinSet;

use super::object::{LEASES, NODES, Name, PODS, pod_number, range_of};
use crate::client::{CallError, Channel, Method};
use crate::engine::Load;
use crate::workload::txn::put_op;

/// Requests at the same time that write missing objects, and the size of each. Servers allow 128 operations and 1.5 MiB.
const WRITERS: usize = 8;
const BATCH_OPERATIONS: usize = 100;
const BATCH_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(super) struct Object {
    pub(super) name: Name,
    pub(super) key: Bytes,
    /// The revision of the last change, 0 if it does not exist. Locked during a change, so that each waits for the one before.
    pub(super) revision: tokio::sync::Mutex<i64>,
}

impl Object {
    fn new(name: Name, revision: i64) -> Object {
        Object { key: name.key(), name, revision: tokio::sync::Mutex::new(revision) }
    }
}

#[derive(Debug)]
pub(super) struct Population {
    pub(super) leases: Vec<Object>,
    pub(super) nodes: Vec<Object>,
    /// Those that exist at the start, from the oldest, and then new ones.
    pods: Mutex<Vec<Arc<Object>>>,
    pub(super) pods_at_start: u64,
    first_new_pod: u64,
    /// The store's revision before the run.
    pub(super) revision: i64,
}

impl Population {
    /// Writes the objects that are missing. Others than these stay: earlier runs may have had more nodes.
    pub(super) fn prepare(load: &Load, nodes: u64, pods: u64) -> Result<Population> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let mut channel = Channel::connect(&load.endpoints[0]).await?;
            let missing = Listed::read(&mut channel).await?.missing(nodes, pods);
            if !missing.is_empty() {
                write(load, missing).await?;
            }
            Ok(Listed::read(&mut channel).await?.into_population(nodes))
        })
    }

    /// The pod at a position. A new one gets its name here.
    pub(super) fn pod(&self, position: u64) -> Arc<Object> {
        let mut pods = self.pods.lock().unwrap_or_else(PoisonError::into_inner);
        while pods.len() as u64 <= position {
            let number = self.first_new_pod + pods.len() as u64 - self.pods_at_start;
            pods.push(Arc::new(Object::new(Name::pod(number), 0)));
        }
        Arc::clone(&pods[position as usize])
    }
}

/// The objects in the store.
#[derive(Debug, Default)]
struct Listed {
    /// The revisions of leases and nodes, by their keys.
    revisions: HashMap<Bytes, i64>,
    /// The numbers and revisions of all pods, in this order.
    pods: Vec<(u64, i64)>,
    revision: i64,
}

impl Listed {
    async fn read(channel: &mut Channel) -> Result<Listed, CallError> {
        let mut listed = Listed::default();
        for resource in [LEASES, NODES, PODS] {
            let (key, range_end) = range_of(resource.path);
            let request =
                RangeRequest { key, range_end, keys_only: true, ..RangeRequest::default() };
            let response: RangeResponse = channel.call_decoded(Method::Range, &request).await?;
            listed.revision = response.header.map_or(0, |header| header.revision);
            for kv in response.kvs {
                if resource.path != PODS.path {
                    listed.revisions.insert(kv.key, kv.mod_revision);
                } else if let Some(number) = pod_number(&kv.key)
                    && Name::pod(number).key() == kv.key
                {
                    listed.pods.push((number, kv.mod_revision));
                }
            }
        }
        listed.pods.sort_unstable();
        Ok(listed)
    }

    fn next_pod(&self) -> u64 {
        self.pods.last().map_or(0, |(number, _)| number + 1)
    }

    fn missing(&self, nodes: u64, pods: u64) -> Vec<Name> {
        let of_nodes = (0..nodes).flat_map(|node| [Name::lease(node), Name::node(node)]);
        let mut missing: Vec<_> =
            of_nodes.filter(|name| !self.revisions.contains_key(&name.key())).collect();
        let count = pods.saturating_sub(self.pods.len() as u64);
        missing.extend((self.next_pod()..).take(count as usize).map(Name::pod));
        missing
    }

    fn into_population(self, nodes: u64) -> Population {
        let object = |name: Name| {
            let revision = self.revisions.get(&name.key()).copied().unwrap_or_default();
            Object::new(name, revision)
        };
        let pods = self.pods.iter();
        let pods = pods.map(|&(number, revision)| Object::new(Name::pod(number), revision));
        Population {
            leases: (0..nodes).map(|node| object(Name::lease(node))).collect(),
            nodes: (0..nodes).map(|node| object(Name::node(node))).collect(),
            pods: Mutex::new(pods.map(Arc::new).collect()),
            pods_at_start: self.pods.len() as u64,
            first_new_pod: self.next_pod(),
            revision: self.revision,
        }
    }
}

/// Writes objects in transactions.
async fn write(load: &Load, names: Vec<Name>) -> Result<()> {
    let rest = Arc::new(Mutex::new(names));
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let endpoint = load.endpoints[writer % load.endpoints.len()].clone();
        let rest = Arc::clone(&rest);
        writers.spawn(async move {
            let mut channel = Channel::connect(&endpoint).await?;
            loop {
                let puts = next_batch(&mut rest.lock().unwrap_or_else(PoisonError::into_inner));
                if puts.is_empty() {
                    return Ok::<_, CallError>(());
                }
                let success = puts.into_iter().map(put_op).collect();
                channel.call(Method::Txn, &TxnRequest { success, ..TxnRequest::default() }).await?;
            }
        });
    }
    while let Some(writer) = writers.join_next().await {
        writer??;
    }
    Ok(())
}

fn next_batch(rest: &mut Vec<Name>) -> Vec<PutRequest> {
    let (mut puts, mut bytes) = (Vec::new(), 0);
    while puts.len() < BATCH_OPERATIONS && bytes < BATCH_BYTES {
        let Some(name) = rest.pop() else { break };
        let put = PutRequest { key: name.key(), value: name.value(0), ..PutRequest::default() };
        bytes += put.value.len();
        puts.push(put);
    }
    puts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_missing_objects_are_written() {
        let mut listed = Listed::default();
        assert_eq!(listed.missing(3, 10).len(), 2 * 3 + 10);
        listed.revisions.insert(Name::lease(1).key(), 7);
        listed.pods = vec![(40, 8), (41, 9)];
        let missing: Vec<_> = listed.missing(2, 3).iter().map(Name::key).collect();
        let expected = [Name::lease(0), Name::node(0), Name::node(1), Name::pod(42)];
        assert_eq!(missing, expected.map(|name| name.key()));
    }

    #[tokio::test]
    async fn new_pods_follow_those_that_exist() {
        let listed = Listed { pods: vec![(40, 8), (41, 9)], ..Listed::default() };
        let population = listed.into_population(1);
        assert_eq!(population.pods_at_start, 2);
        let (old, new) = (population.pod(0), population.pod(3));
        assert_eq!((&old.key, *old.revision.lock().await), (&Name::pod(40).key(), 8));
        assert_eq!((&new.key, *new.revision.lock().await), (&Name::pod(43).key(), 0));
    }
}
