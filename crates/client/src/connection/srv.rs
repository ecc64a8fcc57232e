//! The endpoints of a cluster by a domain's SRV records.

use retcd_api::dns::{ClientRecord, Resolver};

use crate::Error;

/// Looks up the client URLs of a domain's cluster, as `etcdctl --discovery-srv` does.
///
/// `_etcd-client-ssl._tcp.<domain>` yields `https://` URLs and `_etcd-client._tcp.<domain>` yields
/// `http://` URLs. A `service_name` that is not empty is appended to both services, as by
/// `--discovery-srv-name`.
///
/// DNS is not authenticated. The example does what `--insecure-discovery=false` does: it uses only
/// encrypted endpoints, and expects the domain in their certificates.
///
/// ```no_run
/// # async fn example() -> Result<(), retcd_client::Error> {
/// use retcd_client::{Client, Tls, srv_endpoints};
///
/// let mut endpoints = srv_endpoints("example.com", "").await?;
/// endpoints.retain(|url| url.starts_with("https://"));
/// let tls = Tls::new().ca_file("ca.crt").server_name("example.com");
/// let client = Client::builder(endpoints).tls(tls).build()?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// [`Error::BadEndpoint`] with the reasons, if neither service has records.
pub async fn srv_endpoints(domain: &str, service_name: &str) -> Result<Vec<String>, Error> {
    let resolver = Resolver::of_system().map_err(|error| Error::BadEndpoint(error.to_string()))?;
    let records = Box::pin(resolver.clients(domain, service_name)).await;
    let records = records.map_err(|error| Error::BadEndpoint(error.to_string()))?;
    Ok(records.iter().map(ClientRecord::url).collect())
}
