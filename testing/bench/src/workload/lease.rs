//! Grants leases, and keeps leases alive over streams.

use anyhow::{Result, ensure};
use prost::Message as _;
use retcd_api::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseRevokeRequest,
};

use super::unexpected;
use crate::client::{CallError, Channel, Method, Stream};
use crate::engine::{Load, Operation, Workload};

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct LeaseGrant {
    /// Time to live of each lease, in seconds; must be longer than the run, so that no lease expires
    #[arg(long, default_value_t = 3_600)]
    ttl: i64,
    /// Revoke each lease after its grant, as part of the same operation
    #[arg(long)]
    revoke: bool,
}

pub(crate) struct Granter {
    ttl: i64,
    revoke: bool,
}

impl Workload for LeaseGrant {
    const NAME: &'static str = "lease-grant";
    const UNIT: &'static str = "lease";
    type Operation = Granter;

    fn check(&self, _: &Load) -> Result<()> {
        ensure!(self.ttl > 0, "--ttl must be positive");
        Ok(())
    }

    fn operation(&self, _: usize, _: &Load) -> Granter {
        Granter { ttl: self.ttl, revoke: self.revoke }
    }
}

impl Operation for Granter {
    async fn once(&mut self, channel: &mut Channel) -> Result<u64, CallError> {
        let id = grant(channel, self.ttl).await?;
        if self.revoke {
            channel.call(Method::LeaseRevoke, &LeaseRevokeRequest { id }).await?;
        }
        Ok(1)
    }
}

pub(super) async fn grant(channel: &mut Channel, ttl: i64) -> Result<i64, CallError> {
    let request = LeaseGrantRequest { ttl, id: 0 };
    let lease: LeaseGrantResponse = channel.call_decoded(Method::LeaseGrant, &request).await?;
    if lease.id == 0 { Err(unexpected("a lease without an id")) } else { Ok(lease.id) }
}

/// Each client keeps one lease alive, over its own stream.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct LeaseKeepAlive {
    /// Time to live of each lease, in seconds
    #[arg(long, default_value_t = 3_600)]
    ttl: i64,
}

impl LeaseKeepAlive {
    pub(crate) fn new(ttl: i64) -> Self {
        LeaseKeepAlive { ttl }
    }
}

pub(crate) struct Renewer {
    ttl: i64,
    id: i64,
    stream: Option<Stream>,
}

impl Workload for LeaseKeepAlive {
    const NAME: &'static str = "lease-keep-alive";
    const UNIT: &'static str = "keep-alive";
    type Operation = Renewer;

    fn check(&self, _: &Load) -> Result<()> {
        ensure!(self.ttl > 0, "--ttl must be positive");
        Ok(())
    }

    fn operation(&self, _: usize, _: &Load) -> Renewer {
        Renewer { ttl: self.ttl, id: 0, stream: None }
    }
}

impl Operation for Renewer {
    async fn prepare(&mut self, channel: &mut Channel) -> Result<(), CallError> {
        self.id = grant(channel, self.ttl).await?;
        self.stream = Some(channel.stream(Method::LeaseKeepAlive).await?);
        Ok(())
    }

    async fn once(&mut self, _: &mut Channel) -> Result<u64, CallError> {
        let stream = self.stream.as_mut().expect("a prepared client has a stream");
        stream.send(&LeaseKeepAliveRequest { id: self.id })?;
        let response = LeaseKeepAliveResponse::decode(stream.next().await?)?;
        if response.ttl == 0 { Err(unexpected("the lease has expired")) } else { Ok(1) }
    }
}
