//! The upstream client: its configuration and ordering recovery.

use std::path::Path;
use std::time::Duration;

use retcd_client::{Client, Tls};
use retcd_net::tls;

use super::{Error, Settings};
use crate::discovery as clients;
use retcd_net::discovery as dns;

/// How long one attempt to connect to a member may take; as in etcd.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long calls wait for a cluster that cannot be reached.
const REACH_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between attempts to read the cluster's revision at startup.
const ORDER_PAUSE: Duration = Duration::from_secs(1);

/// The base client of the cluster, from which each user's client is derived.
pub(super) async fn client(settings: &Settings) -> Result<Client, Error> {
    let discovered = clients::find::<Error>(&settings.domain).await?;
    let mut endpoints: Vec<String> = discovered.iter().map(dns::ClientRecord::url).collect();
    if endpoints.is_empty() {
        endpoints.clone_from(&settings.endpoints);
    }
    let mut builder = Client::builder(endpoints)
        .dial_timeout(DIAL_TIMEOUT)
        .keep_alive(settings.dial_keepalive_time, settings.dial_keepalive_timeout)
        .size_limits(settings.send_bytes_max, settings.receive_bytes_max);
    if settings.permit_without_stream {
        builder = builder.keep_alive_without_calls();
    }
    let upstream = &settings.upstream_tls;
    if upstream.is_wanted() {
        let has = |path: &Path| !path.as_os_str().is_empty();
        let mut tls = Tls::new();
        if has(&upstream.ca_file) {
            tls = tls.ca_file(&upstream.ca_file);
        }
        if has(&upstream.cert_file) || has(&upstream.key_file) {
            // The cluster would authenticate the proxy's clients as the user in the certificate's Common Name.
            let name = tls::names(&upstream.cert_file)?.common_name;
            if !name.is_empty() {
                return Err(Error::CommonName { name, file: upstream.cert_file.clone() });
            }
            tls = tls.identity_files(&upstream.cert_file, &upstream.key_file);
        }
        if upstream.skips_verification {
            tracing::warn!(
                "--insecure-skip-tls-verify was given, this grpc proxy process skips authentication of etcd server TLS certificates. This option should be enabled only for testing purposes."
            );
            tls = tls.insecure_skip_verify();
        }
        builder = builder.tls(tls);
    }
    let mut client = builder.build()?.with_reach_timeout(REACH_TIMEOUT);
    if settings.is_ordered {
        client = client.ordered();
    }
    if !settings.namespace.is_empty() {
        client = client.namespaced(&settings.namespace);
    }
    Ok(client)
}

/// Learns the current revision with a linearizable read, so that reads stay monotonic across a restart of this proxy.
pub(super) async fn recover_order(client: &Client) {
    tracing::info!("waiting for linearized read from cluster to recover ordering");
    let read = || retcd_client::Get::key("_").keys_only();
    while let Err(error) = client.range(read()).await {
        tracing::warn!(%error, "ordering recovery failed, retrying in 1s");
        tokio::time::sleep(ORDER_PAUSE).await;
    }
}
