//! Runs a job in one process of many, and in another one when that dies. `ETCD_ENDPOINT` names the server, 127.0.0.1:2379 by
//! default.
#![allow(clippy::print_stdout, reason = "an example shows what it does")]

use std::time::Duration;

use retcd_client::Client;
use retcd_client::concurrency::{Election, Error, Session};

/// Leads when it is this process's turn, and works for as long as it leads.
async fn run(client: Client, name: &str, rounds: u32) -> Result<(), Error> {
    // The others notice after ten seconds that a leader has died.
    let session = Session::with_ttl(&client, Duration::from_secs(10)).await?;
    let leadership = Election::new(&session, "example-job").campaign(name).await?;
    for round in 1..=rounds {
        // After a pause of the process, or without a connection, another one may lead already.
        if !session.is_certain() {
            return Err(Error::SessionExpired);
        }
        println!("{name} does round {round}");
        tokio::select! {
            () = leadership.lost() => return Err(Error::NotLeader),
            () = tokio::time::sleep(Duration::from_millis(10)) => {}
        }
    }
    // Without this the next one begins when the lease has ended.
    leadership.resign().await?;
    session.close().await?;
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let endpoint = std::env::var("ETCD_ENDPOINT").unwrap_or_else(|_| "127.0.0.1:2379".to_owned());
    let client = Client::builder([endpoint]).build()?;
    // Two processes in one, to show the change.
    let (first, second) = tokio::join!(run(client.clone(), "one", 2), run(client, "another", 2));
    first.and(second)
}
