//! The members that clients send their requests to.

use std::sync::{Mutex, MutexGuard, PoisonError};

use tonic::transport::Channel;

use crate::Cluster;

/// A connection to each member, shared by all clients.
#[derive(Debug)]
pub(super) struct Targets {
    /// Replaced when the membership changes; never empty.
    channels: Mutex<Vec<Channel>>,
}

impl Targets {
    pub(super) fn new(cluster: &Cluster) -> Self {
        Targets { channels: Mutex::new(channels(cluster)) }
    }

    /// Other servers in front of the cluster.
    pub(super) fn of(addresses: &[String]) -> Self {
        let channel = |address: &String| {
            let endpoint = Channel::from_shared(format!("http://{address}"));
            endpoint.expect("an address is a URI").connect_lazy()
        };
        Targets { channels: Mutex::new(addresses.iter().map(channel).collect()) }
    }

    pub(super) fn update(&self, cluster: &Cluster) {
        *self.lock() = channels(cluster);
    }

    /// The connection with this number, modulo their count.
    pub(super) fn pick(&self, number: usize) -> Channel {
        let channels = self.lock();
        channels[number % channels.len()].clone()
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Channel>> {
        self.channels.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn channels(cluster: &Cluster) -> Vec<Channel> {
    cluster.slots_with_keys().into_iter().map(|slot| cluster.channel(slot)).collect()
}
