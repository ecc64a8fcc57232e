//! Opens buckets of S3, Google Cloud Storage and Azure, with the credentials and endpoints of the environment.
//!
//! `object_store` knows most variables by the names that the tools of these services use. Here are those that it does not know, and
//! the settings of connections, which come from several variables.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::client::{DnsFuture, DnsResolver};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::{
    BackoffConfig, Certificate, ClientOptions, ObjectStore, ObjectStoreScheme, RetryConfig,
};
use retcd_api::resolver;
use url::Url;

use super::checksum::WithMd5;
use super::environment::Environment;
use super::profile::Profile;
use crate::cause::cause;

/// How long a request is repeated that fails for a moment. A member that writes a backup tries again later anyway.
const RETRY: Duration = Duration::from_secs(10);
/// The longest pause between two attempts. What is written in it is lost if the members are lost, too, while the store is well again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// For one object, of 8 MiB at most.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Loopback, and the addresses at which a cloud tells machines their identity. Proxies do not reach these.
const NEVER_BY_PROXY: &str = "localhost,127.0.0.0/8,::1,169.254.0.0/16,metadata.google.internal";

/// Returns `None` if the URL is of another kind.
pub(super) fn open(
    scheme: &ObjectStoreScheme,
    url: &Url,
    environment: &Environment,
) -> Result<Option<Arc<dyn ObjectStore>>, String> {
    let opened: object_store::Result<Arc<dyn ObjectStore>> = match scheme {
        ObjectStoreScheme::AmazonS3 => {
            s3(url, environment)?.build().map(|store| Arc::new(store) as _)
        }
        ObjectStoreScheme::GoogleCloudStorage => {
            google(url, environment).build().map(|store| Arc::new(store) as _)
        }
        ObjectStoreScheme::MicrosoftAzure => {
            let builder = azure(url, environment)?;
            builder.clone().build().and_then(|unchecked| {
                let azure_credentials = Some(unchecked.credentials().clone());
                Ok(Arc::new(builder.with_http_connector(WithMd5 { azure_credentials }).build()?)
                    as _)
            })
        }
        _ => return Ok(None),
    };
    opened.map(Some).map_err(|error| {
        let cause = cause(&error);
        // An empty variable hides the system's authorities, too.
        match std::env::var_os("SSL_CERT_FILE") {
            Some(file) if cause.contains("CA certificates") => {
                format!("{cause}: SSL_CERT_FILE is \"{}\"", file.display())
            }
            _ => cause,
        }
    })
}

fn s3(url: &Url, environment: &Environment) -> Result<AmazonS3Builder, String> {
    let mut profile = Profile::default();
    let keys =
        ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"].map(|name| environment.first(&[name]));
    match keys {
        [Some(_), None] => return Err("AWS_SECRET_ACCESS_KEY is not set".to_owned()),
        [None, Some(_)] => return Err("AWS_ACCESS_KEY_ID is not set".to_owned()),
        [Some(_), Some(_)] => {}
        [None, None] => profile = Profile::find(environment)?.unwrap_or_default(),
    }
    let names = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];
    let endpoint = environment.first(&names).or_else(|| profile.get("endpoint_url"));
    let has_keys = keys[0].or_else(|| profile.get("aws_access_key_id")).is_some();
    let mut options = connection(endpoint, has_keys, environment)?;
    if let Some(file) = environment.first(&["AWS_CA_BUNDLE"]) {
        let read = std::fs::read(file).map_err(|error| error.to_string());
        let read =
            read.and_then(|pem| Certificate::from_pem_bundle(&pem).map_err(|error| cause(&error)));
        let certificates =
            read.map_err(|error| format!("cannot read AWS_CA_BUNDLE {file}: {error}"))?;
        options = certificates.into_iter().fold(options, ClientOptions::with_root_certificate);
    }
    let mut builder = AmazonS3Builder::new().with_url(url.as_str()).with_client_options(options);
    // A bucket with Object Lock refuses uploads without a checksum. The variable is that of AWS's
    // own tools, for compatible stores that refuse the header.
    let calculation = environment.first(&["AWS_REQUEST_CHECKSUM_CALCULATION"]);
    if !calculation.is_some_and(|it| it.eq_ignore_ascii_case("when_required")) {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    let settings = profile.settings().chain(environment.settings("AWS_"));
    for (key, value) in settings {
        builder = builder.with_config(key, value);
    }
    if let Some(endpoint) = endpoint {
        builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
    }
    Ok(builder.with_retry(retry()))
}

fn google(url: &Url, environment: &Environment) -> GoogleCloudStorageBuilder {
    // A file of credentials may name an endpoint without TLS.
    let options = options().with_allow_http(true);
    let mut builder = GoogleCloudStorageBuilder::new().with_url(url.as_str());
    builder = builder.with_client_options(by_proxy(options, "https", environment));
    // Other programs use this name for something else.
    let file = environment.first(&["SERVICE_ACCOUNT"]);
    if let Some(file) = file.filter(|file| std::path::Path::new(file).is_file()) {
        builder = builder.with_service_account_path(file);
    }
    for (key, value) in environment.settings::<GoogleConfigKey>("GOOGLE_") {
        builder = builder.with_config(key, value);
    }
    builder.with_http_connector(WithMd5::default()).with_retry(retry())
}

fn azure(url: &Url, environment: &Environment) -> Result<MicrosoftAzureBuilder, String> {
    let parts = environment.first(&["AZURE_STORAGE_CONNECTION_STRING"]).unwrap_or_default();
    let parts: BTreeMap<&str, &str> =
        parts.split(';').filter_map(|part| part.trim().split_once('=')).collect();
    let part = |name: &str| parts.get(name).copied().filter(|value| !value.is_empty());
    let names = [
        "AZURE_STORAGE_ENDPOINT",
        "AZURE_ENDPOINT",
        "AZURE_STORAGE_BLOB_ENDPOINT",
        "AZURE_STORAGE_SERVICE_ENDPOINT",
    ];
    let of_suffix = || {
        let scheme = part("DefaultEndpointsProtocol").unwrap_or("https");
        Some(format!("{scheme}://{}.blob.{}", part("AccountName")?, part("EndpointSuffix")?))
    };
    let endpoint = environment.first(&names).or_else(|| part("BlobEndpoint")).map(str::to_owned);
    let endpoint = endpoint.or_else(of_suffix);
    let others = [
        (AzureConfigKey::AccountName, part("AccountName")),
        (AzureConfigKey::AccessKey, part("AccountKey")),
        (AzureConfigKey::SasKey, part("SharedAccessSignature")),
        (AzureConfigKey::UseEmulator, part("UseDevelopmentStorage")),
        (AzureConfigKey::MsiEndpoint, environment.first(&["IDENTITY_ENDPOINT"])),
        (AzureConfigKey::AccountName, environment.first(&["AZURE_STORAGE_ACCOUNT"])),
        (AzureConfigKey::AccessKey, environment.first(&["AZURE_STORAGE_KEY"])),
    ];
    let others = others.into_iter().filter_map(|(key, value)| Some((key, value?)));
    let settings: Vec<(AzureConfigKey, &str)> =
        others.chain(environment.settings("AZURE_")).collect();
    let has = |wanted| settings.iter().any(|(key, _)| *key == wanted);
    let has_keys = has(AzureConfigKey::AccessKey) || has(AzureConfigKey::SasKey);
    let names_account = url.scheme() == "https" || !url.username().is_empty();
    if !names_account && !has(AzureConfigKey::AccountName) && !has(AzureConfigKey::UseEmulator) {
        return Err("AZURE_STORAGE_ACCOUNT_NAME is not set".to_owned());
    }
    let options = connection(endpoint.as_deref(), has_keys, environment)?;
    let mut builder =
        MicrosoftAzureBuilder::new().with_url(url.as_str()).with_client_options(options);
    for (key, value) in settings {
        builder = builder.with_config(key, value);
    }
    if let Some(endpoint) = endpoint {
        builder = builder.with_endpoint(endpoint);
    }
    Ok(builder.with_retry(retry()))
}

fn retry() -> RetryConfig {
    let backoff = BackoffConfig { max_backoff: RETRY_PAUSE, ..BackoffConfig::default() };
    RetryConfig { backoff, max_retries: usize::MAX, retry_timeout: RETRY }
}

fn options() -> ClientOptions {
    let options = ClientOptions::new().with_dns_resolver(Arc::new(ProcessResolver));
    options.with_connect_timeout(CONNECT_TIMEOUT).with_timeout(TIMEOUT)
}

#[derive(Debug)]
struct ProcessResolver;

impl DnsResolver for ProcessResolver {
    fn resolve(&self, host: &str) -> DnsFuture {
        let host = host.to_owned();
        Box::pin(async move {
            Ok(resolver::addresses(&host, 0, resolver::Patience::Long)
                .await?
                .iter()
                .map(SocketAddr::ip)
                .collect())
        })
    }
}

/// How to connect to an endpoint; `None` for that of the cloud. `has_keys`: no other server is asked for credentials.
fn connection(
    endpoint: Option<&str>,
    has_keys: bool,
    environment: &Environment,
) -> Result<ClientOptions, String> {
    let scheme = match endpoint.map(|endpoint| (endpoint, endpoint.split_once("://"))) {
        Some((endpoint, None)) => {
            return Err(format!("the endpoint {endpoint} needs http:// or https:// before it"));
        }
        Some((_, Some((scheme, _)))) => scheme.to_ascii_lowercase(),
        None => "https".to_owned(),
    };
    // Whoever names an endpoint without TLS wants it so.
    let is_plain = scheme == "http";
    // Small images have no certificates of authorities, and such a connection needs none.
    let options =
        options().with_allow_http(is_plain).with_no_system_certificates(is_plain && has_keys);
    Ok(by_proxy(options, &scheme, environment))
}

fn by_proxy(options: ClientOptions, scheme: &str, environment: &Environment) -> ClientOptions {
    let names = match scheme {
        "http" => ["HTTP_PROXY", "http_proxy", "ALL_PROXY", "all_proxy"],
        _ => ["HTTPS_PROXY", "https_proxy", "ALL_PROXY", "all_proxy"],
    };
    let Some(proxy) = environment.first(&names) else { return options };
    let proxy = if proxy.contains("://") { proxy.to_owned() } else { format!("http://{proxy}") };
    let excluded = environment.first(&["NO_PROXY", "no_proxy"]).unwrap_or_default();
    let is_by_tls = proxy.starts_with("https://");
    let options = options.with_proxy_url(proxy);
    let options = options.with_proxy_excludes(format!("{excluded},{NEVER_BY_PROXY}"));
    if is_by_tls { options.with_no_system_certificates(false) } else { options }
}
