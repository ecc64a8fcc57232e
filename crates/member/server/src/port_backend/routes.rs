//! Routes of HTTP requests other than gRPC: the JSON gateway and the admin endpoints, after access checks.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use retcd_http_server::grpc::Body;
use retcd_http_server::http_response;
use retcd_http_server::memory_budget::{SMALL_BYTES, Use};
use retcd_routes::AdminRoute;
use tokio::io::{AsyncRead, AsyncWrite};

use super::gateway::InProcessServices;
use super::received_body::{self, Account, ReceivedBody};
use crate::calls::large_answers::counted;
use crate::services::Services;
use retcd_ports::admin::{self, access};
use retcd_ports::client_port::{Client, Settings, UpgradeSlot};
use retcd_ports::listeners::Scope;

/// Answers a request that is not gRPC.
pub(crate) async fn answer<B>(
    request: Request<B>,
    client: &Client,
    settings: &Settings,
    services: &Arc<Services>,
    upgrade: &UpgradeSlot,
) -> Response<Body>
where
    B: http_body::Body<Data = Bytes> + Unpin + Send + Sync + 'static,
{
    if settings.scope == Scope::Metrics {
        return admin_endpoint(&request, settings, services).await;
    }
    let config = &services.config;
    // Over TLS the client checks the host against this member's certificate, which prevents DNS rebinding.
    if !settings.is_encrypted
        && let Some(refusal) = access::refuse_host(&request, &config.host_whitelist)
    {
        return refusal.map(Body::Plain);
    }
    if let Some(refusal) = refuse_common_name(&request, client, services) {
        return refusal.map(Body::Plain);
    }
    // No CORS headers: scripts of other origins must not read the console.
    if AdminRoute::from_path(request.uri().path()) == Some(AdminRoute::Console)
        && let Some(page) = retcd_console::answer(&request, &config.console)
    {
        return page.map(Body::Plain);
    }
    let mut allowed = HeaderMap::new();
    access::allow_origin(request.headers(), &config.cors, &mut allowed);
    let mut response = if request.method() == Method::OPTIONS {
        // A CORS preflight request. The response is the same for every path.
        Response::new(Body::Empty)
    } else if config.enable_grpc_gateway && retcd_gateway::serves(request.uri().path()) {
        gateway(request, client, settings, services, upgrade).await
    } else {
        admin_endpoint(&request, settings, services).await
    };
    response.headers_mut().extend(allowed);
    response
}

async fn admin_endpoint<B>(
    request: &Request<B>,
    settings: &Settings,
    services: &Services,
) -> Response<Body> {
    if request.uri().path() == AdminRoute::Metrics.path() {
        services.node.database.storage().measure().await;
    }
    admin::handle(settings.scope, request, services).await.map(Body::Plain)
}

/// Refuses gateway requests whose client certificate has a common name while authentication is on, as etcd does. The
/// gateway ignores common names, so the call would not run as the user that the client expects.
fn refuse_common_name<B>(
    request: &Request<B>,
    client: &Client,
    services: &Services,
) -> Option<Response<Bytes>> {
    let is_named = client.common_name.as_ref().is_some_and(|name| !name.is_empty());
    if !is_named
        || !services.config.enable_grpc_gateway
        || !services.reader.auth_is_enabled()
        || !request.uri().path().starts_with("/v3/")
    {
        return None;
    }
    let text = "CommonName of client sending a request against gateway will be ignored and not used as expected";
    Some(http_response::error(StatusCode::BAD_REQUEST, text))
}

async fn gateway<B>(
    request: Request<B>,
    client: &Client,
    settings: &Settings,
    services: &Arc<Services>,
    upgrade: &UpgradeSlot,
) -> Response<Body>
where
    B: http_body::Body<Data = Bytes> + Unpin + Send + Sync + 'static,
{
    if retcd_gateway::is_upgrade(&request) {
        let response = match retcd_gateway::Upgrade::new(&request) {
            Ok(granted) => {
                let response = granted.response();
                *upgrade.lock() = Some(granted);
                response
            }
            Err(status) => retcd_gateway::refuse_upgrade(status),
        };
        return response.map(Body::Plain);
    }
    let account = match Account::open(request.headers(), services.node.local.memory()) {
        Ok(account) => account,
        Err(error) => {
            return received_body::refuse(&error).map(Body::Plain);
        }
    };
    let request = request.map(|body| ReceivedBody::new(body, account.clone()));
    let in_process = InProcessServices { services, client, tracer: settings.tracer.as_ref() };
    let response = retcd_gateway::handle(request, &in_process, limits(settings, services)).await;
    if let Some(error) = account.and_then(|account| account.refusal()) {
        return received_body::refuse(&error).map(Body::Plain);
    }
    let memory = services.node.local.memory();
    response.map(|body| match body {
        retcd_gateway::Body::Whole(text) if text.len() > SMALL_BYTES => {
            let held = memory.take(Use::Answers, text.len());
            Body::Plain(counted(text, held))
        }
        body => body.into(),
    })
}

/// Serves the gateway call of a connection that was upgraded to a WebSocket.
pub(crate) async fn websocket(
    upgrade: retcd_gateway::Upgrade,
    io: impl AsyncRead + AsyncWrite + Unpin,
    client: &Client,
    services: &Arc<Services>,
    settings: &Settings,
) {
    let in_process = InProcessServices { services, client, tracer: settings.tracer.as_ref() };
    upgrade.serve(io, &in_process, limits(settings, services)).await;
}

fn limits(settings: &Settings, services: &Services) -> retcd_gateway::Limits {
    /// The memory of one JSON value while a request is converted.
    const VALUE_BYTES: usize = 256;
    let values_max = services.node.local.memory().largest_request() / VALUE_BYTES;
    retcd_gateway::Limits { message_bytes_max: settings.message_bytes_max, values_max }
}
