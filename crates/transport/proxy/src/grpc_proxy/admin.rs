//! The HTTP endpoints of the proxy: health and metrics of the cluster behind it, and its own under `/proxy/`.

use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use retcd_api::error::RpcError;
use retcd_client::{Error, Get, Watch};
use retcd_http_server::http_response::{error, method_not_allowed, not_found};
use retcd_net::Url;
use retcd_ports::admin;
use tokio::time::timeout;

use super::Proxy;
use super::errors;
use retcd_net::http_connection::{Connection, empty_body};

/// The key that the checks read; it need not exist.
const CHECKED_KEY: &str = "a";
const READ_TIMEOUT: Duration = Duration::from_secs(1);
const WATCH_TIMEOUT: Duration = Duration::from_secs(3);
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn answer(proxy: &Proxy, request: &Request<()>) -> Response<Bytes> {
    let is_own = match request.uri().path() {
        "/metrics" => return cluster_metrics(proxy).await,
        "/proxy/metrics" => {
            let render = || proxy.metrics.render(proxy);
            return admin::metrics(request.headers(), &proxy.metrics, render);
        }
        "/health" => false,
        "/proxy/health" => true,
        _ if proxy.settings.enable_pprof => {
            return admin::profile(request).await.unwrap_or_else(not_found);
        }
        _ => return not_found(),
    };
    if request.method() != Method::GET {
        return method_not_allowed(&Method::GET);
    }
    let mut reason = read(proxy).await.err();
    if is_own && reason.is_none() {
        reason = watch(proxy).await.err();
    }
    admin::report(reason, &proxy.metrics)
}

async fn read(proxy: &Proxy) -> Result<(), String> {
    let client = proxy.users.anonymous().client(false, Some(READ_TIMEOUT));
    match client.range(Get::key(CHECKED_KEY)).await {
        // An authorization error also proves that the cluster works.
        Ok(_) | Err(Error::Rpc(RpcError::PermissionDenied | RpcError::UserEmpty)) => Ok(()),
        Err(error) => Err(format!("GET ERROR:{}", errors::rpc(error).message())),
    }
}

async fn watch(proxy: &Proxy) -> Result<(), String> {
    let client = proxy.users.anonymous().watching(false, false);
    // A refused watch also proves that the cluster responds.
    timeout(WATCH_TIMEOUT, client.watch(Watch::key(CHECKED_KEY)))
        .await
        .map(drop)
        .map_err(|_| "WATCH TIMEOUT".to_owned())
}

/// Serves the metrics scraped from the first endpoint.
async fn cluster_metrics(proxy: &Proxy) -> Response<Bytes> {
    match timeout(SCRAPE_TIMEOUT, scrape(proxy)).await {
        Ok(Ok(mut response)) => {
            let content_type = HeaderValue::from_static("text/plain; version=0.0.4");
            response.headers_mut().insert(CONTENT_TYPE, content_type);
            response
        }
        failed => {
            let reason = failed
                .map_or_else(|_| "timed out".to_owned(), |failed| failed.err().unwrap_or_default());
            tracing::warn!(reason, "failed to get the metrics of a member");
            error(StatusCode::INTERNAL_SERVER_ERROR, "Internal server error")
        }
    }
}

async fn scrape(proxy: &Proxy) -> Result<Response<Bytes>, String> {
    let endpoint = proxy.users.anonymous().client(false, None).endpoints().swap_remove(0);
    let scheme = if proxy.settings.upstream_tls.is_wanted() { "https" } else { "http" };
    let url = if endpoint.contains("://") { endpoint } else { format!("{scheme}://{endpoint}") };
    let url = Url::parse(&url).map_err(|error| error.to_string())?;
    let connection = Connection::open(&proxy.dialer, &url, SCRAPE_TIMEOUT).await;
    let mut connection = connection.map_err(|error| error.to_string())?;
    let request = Request::get("/metrics").body(empty_body()).expect("a path is a URI");
    let answer = connection.call(request).await.map_err(|error| error.to_string())?;
    if !answer.status().is_success() {
        return Err(format!("HTTP status {}", answer.status()));
    }
    Ok(Response::new(answer.into_body()))
}
