//! DNS SRV discovery of a cluster's client endpoints: `--discovery-srv` of the proxies.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use retcd_config::logging;
use retcd_net::Stream;
use retcd_net::dns::Service;
use retcd_net::tls::{self, Connector};
use tokio::time::timeout;

use retcd_net::discovery::{self as dns, ClientRecord};

/// How long connecting to a member may take.
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);

/// The settings of DNS discovery.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Domain {
    /// Empty: no discovery.
    pub name: String,
    pub service_name: String,
    /// Use all records. Otherwise only those whose members have a valid TLS certificate.
    pub accepts_insecure: bool,
    /// The CAs for these certificates; empty: the system's.
    pub trusted_ca_file: PathBuf,
}

/// Looks up the client endpoints of the domain. Returns an empty list if no domain is set.
pub(crate) async fn find<E>(domain: &Domain) -> Result<Vec<ClientRecord>, E>
where
    E: From<dns::Error> + From<tls::Error>,
{
    let srv_server = &domain.name;
    if srv_server.is_empty() {
        return Ok(Vec::new());
    }
    let records = dns::find_clients(srv_server, &domain.service_name).await?;
    let urls: Vec<String> = records.iter().map(ClientRecord::url).collect();
    let endpoints = logging::strings(&urls).to_string();
    tracing::info!(srv_server, endpoints, "discovered cluster from SRV");
    if domain.accepts_insecure {
        return Ok(records);
    }
    tracing::info!(srv_server, endpoints, "validating discovered SRV endpoints");
    Ok(verified(records, domain).await?)
}

/// The records whose members have a valid certificate for the domain.
async fn verified(
    records: Vec<ClientRecord>,
    domain: &Domain,
) -> Result<Vec<ClientRecord>, tls::Error> {
    let srv_server = &domain.name;
    let tls = tls::Settings {
        trusted_ca_file: domain.trusted_ca_file.clone(),
        server_name: Some(srv_server.clone()),
        ..tls::Settings::default()
    };
    let connector = Connector::new(&tls, &[], false)?;
    let (mut good, mut errors) = (Vec::new(), Vec::new());
    for record in records {
        match verify(&record, &connector).await {
            Ok(()) => good.push(record),
            Err(reason) => errors.push(format!("{:?} {reason}", record.url())),
        }
    }
    let urls: Vec<String> = good.iter().map(ClientRecord::url).collect();
    let endpoints = logging::strings(&urls).to_string();
    if errors.is_empty() {
        tracing::info!(srv_server, endpoints, "using validated discovered SRV endpoints");
    } else {
        let error = errors.join(",");
        tracing::warn!(srv_server, endpoints, error, "failed to validate discovered endpoints");
    }
    Ok(good)
}

async fn verify(record: &ClientRecord, connector: &Connector) -> Result<(), String> {
    if !record.is_encrypted {
        return Err("is insecure".to_owned());
    }
    let Service { host, port, .. } = &record.service;
    let dial = async {
        let stream = retcd_api::tcp::connect(host, *port, None).await?;
        connector.connect(Stream::Tcp(stream), host).await
    };
    let dialled = timeout(DIAL_TIMEOUT, dial).await;
    let dialled = dialled.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    dialled.map(drop).map_err(|error| format!("failed to dial ({error})"))
}
