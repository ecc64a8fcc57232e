//! Registers a service, finds it by its name and calls it. `ETCD_ENDPOINT` names the registry, 127.0.0.1:2379 by default.
#![allow(clippy::print_stdout, reason = "an example shows what it does")]

use std::error::Error;
use std::time::Duration;

use retcd_client::Client;
use retcd_client::api::health::HealthCheckRequest;
use retcd_client::api::health::health_client::HealthClient;
use retcd_client::naming::{Endpoint, Endpoints, resolve};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let registry = std::env::var("ETCD_ENDPOINT").unwrap_or_else(|_| "127.0.0.1:2379".to_owned());
    let client = Client::builder([&registry]).build()?;

    // In the server: registered until it deregisters, or for five seconds after a crash. This
    // example registers the registry itself, which has gRPC's health service.
    let services = Endpoints::new(&client, "example-health")?;
    let registration = services.register(Endpoint::new(&registry), Duration::from_secs(5)).await?;

    // In its clients: any stub that tonic generates takes the channel. It follows the servers as they come and go.
    let service = resolve(&client, "etcd:///example-health").await?;
    let mut stub = HealthClient::new(service.channel());
    let answer = stub.check(HealthCheckRequest::default()).await?;
    println!("status {}", answer.into_inner().status);

    // In the server, before it stops accepting calls.
    registration.deregister().await?;
    println!("registered after the end: {}", services.list().await?.len());
    Ok(())
}
