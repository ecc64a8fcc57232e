//! Every public future compiles inside `tokio::spawn`. None of these calls runs.
//!
//! `crates/client/tests/spawn.rs` checks that none is missing.
#![allow(dead_code, reason = "the calls are only compiled")]

use std::time::Duration;

use retcd::{Cluster, Config, Member, test_client};

fn member(config: Config) {
    tokio::spawn(async { test_client().await });
    tokio::spawn(async move {
        let member = Member::start(config).await?;
        Member::advance_clock(&member, Duration::ZERO).await;
        Member::pause(&member).await;
        Member::kill(&member).await;
        Member::restart(&member).await?;
        Member::stop(&member).await?;
        Member::wait(&member).await
    });
}

fn cluster(configs: Vec<Config>, names: Vec<String>) {
    tokio::spawn(async move {
        let cluster = Cluster::start(3).await?;
        Cluster::leader(&cluster).await?;
        Cluster::advance_clock(&cluster, Duration::ZERO).await?;
        let _ = Cluster::start_with(configs.iter().cloned()).await?;
        let named = names.iter().map(|name| Config::in_memory().name(name));
        let _ = Cluster::start_with(named).await?;
        Cluster::start_with(configs).await
    });
}
