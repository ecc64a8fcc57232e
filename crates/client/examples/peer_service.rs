//! An instance of a service that registers itself, lists its peers and campaigns for the leadership.
#![allow(clippy::print_stdout, reason = "an example shows what it does")]

use std::error::Error;
use std::time::Duration;

use retcd_client::concurrency::{Election, Session};
use retcd_client::naming::{Endpoint, Endpoints, resolve};
use retcd_client::{Client, Put, Txn};

const TTL: Duration = Duration::from_secs(5);

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let setting = |name, default: &str| std::env::var(name).unwrap_or_else(|_| default.to_owned());
    let address = setting("ADDRESS", "10.0.1.1:80");
    let rounds = setting("ROUNDS", "2").parse()?;
    let members = setting("ETCD_ENDPOINT", "127.0.0.1:2379");
    let client = Client::builder(members.split(',')).timeout(TTL).build()?;

    // The registration renews its lease, and registers again after an outage.
    let instances = Endpoints::new(&client, "services/web")?;
    let registration = instances.register(Endpoint::new(&address), TTL).await?;

    let service = resolve(&client, "etcd:///services/web").await?;
    let mut peers = service.endpoints();
    peers.mark_changed();
    tokio::spawn(async move {
        while peers.changed().await.is_ok() {
            let by_key = peers.borrow_and_update();
            println!("peers: {:?}", by_key.values().map(|peer| &peer.addr).collect::<Vec<_>>());
        }
    });

    while let Err(error) = lead(&client, &address, rounds).await {
        println!("campaigning again: {error}");
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    registration.deregister().await?;
    Ok(())
}

/// Waits until this instance is the leader, and then works.
async fn lead(client: &Client, address: &str, rounds: u32) -> Result<(), Box<dyn Error>> {
    let session = Session::with_ttl(client, TTL).await?;
    let leadership = Election::new(&session, "leaders/web").campaign(address).await?;
    for round in 1..=rounds {
        // The cluster accepts this write only while this instance leads.
        let write = Txn::new().when(leadership.is_leader()).put(Put::new("report", address));
        match client.txn(write).await {
            Ok(response) if response.succeeded => println!("{address} leads round {round}"),
            Ok(_) => return Err("the leadership is lost".into()),
            // A write can fail together with a member, while the session continues at another.
            Err(error) if session.is_certain() => println!("round {round} failed: {error}"),
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Ok(session.close().await?)
}
