//! Plain HTTP responses as Go's standard library writes them, for the client port and the peer port.

use bytes::Bytes;
use http::header::{ALLOW, CONTENT_TYPE, HeaderMap, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use http::{Method, Response, StatusCode};
use retcd_api::ETCD_VERSION;
use serde::{Deserialize, Serialize};

pub const TEXT: &str = "text/plain; charset=utf-8";

pub fn respond(
    status: StatusCode,
    content_type: &'static str,
    body: impl Into<Bytes>,
) -> Response<Bytes> {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// An error as Go's `http.Error` writes it: the text, a newline, and `nosniff`.
pub fn error(status: StatusCode, text: &str) -> Response<Bytes> {
    let mut response = respond(status, TEXT, format!("{text}\n"));
    forbid_sniffing(response.headers_mut());
    response
}

pub fn forbid_sniffing(headers: &mut HeaderMap) {
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
}

pub fn not_found() -> Response<Bytes> {
    error(StatusCode::NOT_FOUND, "404 page not found")
}

/// The error for a request whose method is not `served`, the only one of its path.
pub fn method_not_allowed(served: &Method) -> Response<Bytes> {
    let mut response = error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    let served = if *served == Method::GET { "GET" } else { "POST" };
    response.headers_mut().insert(ALLOW, HeaderValue::from_static(served));
    response
}

/// The body of `GET /version`, on the client port and on the peer port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    pub etcdserver: String,
    /// `not_decided` before the cluster has a version.
    #[serde(default)]
    pub etcdcluster: String,
    /// `unknown` before the cluster has a version; members before 3.6 leave it out.
    #[serde(default)]
    pub storage: String,
}

impl Version {
    /// The versions of this member, and of the cluster if it has agreed on them.
    pub fn new(cluster: Option<String>, storage: Option<String>) -> Self {
        Self {
            etcdserver: ETCD_VERSION.to_owned(),
            etcdcluster: cluster.unwrap_or_else(|| "not_decided".to_owned()),
            storage: storage.unwrap_or_else(|| "unknown".to_owned()),
        }
    }

    pub fn respond(&self) -> Response<Bytes> {
        let body = serde_json::to_vec(self).expect("strings always serialize");
        respond(StatusCode::OK, "application/json", body)
    }
}
