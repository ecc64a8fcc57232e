//! A program for release 0.2.2: it finds a service by name, and encrypts its calls with tonic's own
//! TLS settings. The service is the member's health service.

use std::error::Error;
use std::time::Duration;

use retcd_client::Client;
use retcd_client::api::health::{HealthCheckRequest, health_client::HealthClient};
use retcd_client::naming::{Endpoint, Endpoints, resolve_with};
use tonic::transport::{Certificate, Channel, ClientTlsConfig};

#[tokio::main]
pub(super) async fn main() -> Result<(), Box<dyn Error>> {
    let member = std::env::var("ETCD_ENDPOINT")?;
    let client = Client::builder([&member]).build()?;
    let endpoint = Endpoint::new(member.trim_start_matches("https://"));
    Endpoints::new(&client, "health")?.add("health/1", endpoint, 0).await?;

    let ca = Certificate::from_pem(std::fs::read("ca.crt")?);
    let tls = ClientTlsConfig::new().ca_certificate(ca);
    let service = resolve_with(&client, "etcd:///health", move |endpoint| {
        let destination = Channel::from_shared(format!("https://{}", endpoint.addr)).ok()?;
        destination.tls_config(tls.clone()).ok()
    });
    let mut stub = HealthClient::new(service.await?.channel());
    let call = stub.check(HealthCheckRequest::default());
    let answer = tokio::time::timeout(Duration::from_secs(20), call).await??;
    println!("status {}", answer.into_inner().status);
    Ok(())
}
