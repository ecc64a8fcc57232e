//! Access checks of HTTP requests: which web pages may call (`--cors`), and `--host-whitelist`.

use bytes::Bytes;
use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN, HOST,
    HeaderMap, HeaderValue, ORIGIN,
};
use http::{Request, Response, StatusCode};
use retcd_config::{AllowList, Config};
use retcd_http_server::browser::is_from_own_page_or_none;
use retcd_http_server::http_response::error;

/// The web pages that may call a port.
#[derive(Debug, Clone)]
pub struct Pages {
    others: AllowList,
    /// The DNS names under which this server's own pages are opened.
    own_names: Vec<String>,
}

impl Default for Pages {
    fn default() -> Self {
        Pages { others: AllowList::of_origins([]), own_names: Vec::new() }
    }
}

impl Pages {
    pub fn new(config: &Config) -> Self {
        let advertised = config.advertise_client_urls.iter().filter_map(|url| url.host());
        let own_names = advertised.chain(config.host_whitelist.names()).map(str::to_owned);
        Pages { others: config.cors.clone(), own_names: own_names.collect() }
    }

    /// The refusal of a request that any other page has made. Withholding the CORS headers is not
    /// enough: a browser sends a POST or opens a WebSocket without asking first.
    pub(crate) fn refuse(
        &self,
        headers: &HeaderMap,
        is_encrypted: bool,
    ) -> Option<Response<Bytes>> {
        let origin = String::from_utf8_lossy(headers.get(ORIGIN)?.as_bytes());
        let is_own = |name: &str| self.own_names.iter().any(|own| own.eq_ignore_ascii_case(name));
        if self.others.contains(&origin) || is_from_own_page_or_none(headers, is_encrypted, is_own)
        {
            return None;
        }
        let text = format!("pages of {origin:?} may not call this server unless --cors names them");
        Some(error(StatusCode::FORBIDDEN, &text))
    }
}

/// The refusal of a request whose host is not on the whitelist; `None` when the host is allowed.
pub fn refuse_host<B>(request: &Request<B>, hosts: &AllowList) -> Option<Response<Bytes>> {
    let host = host(request);
    if hosts.contains(host) {
        return None;
    }
    tracing::warn!(host, "rejecting HTTP request to prevent DNS rebinding attacks");
    let text = format!(
        "\nThe host of this request is not one that this member is known by.\n\n\
         Use TLS, where every host is allowed, or add the name to the list:\n  etcd --host-whitelist {host:?}\n\n\
         The rule prevents DNS rebinding (CVE-2018-5702).\n"
    );
    Some(error(StatusCode::MISDIRECTED_REQUEST, &text))
}

/// Adds the CORS headers to a response, if the origin of the request is allowed.
pub fn allow_origin(requested: &HeaderMap, origins: &AllowList, answer: &mut HeaderMap) {
    let origin = if origins.is_everything() {
        HeaderValue::from_static("*")
    } else {
        let listed =
            |origin: &&HeaderValue| origin.to_str().is_ok_and(|origin| origins.contains(origin));
        let Some(origin) = requested.get(ORIGIN).filter(listed) else { return };
        origin.clone()
    };
    let methods = HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE");
    answer.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    answer.insert(ACCESS_CONTROL_ALLOW_METHODS, methods);
    let headers = HeaderValue::from_static("accept, content-type, authorization");
    answer.insert(ACCESS_CONTROL_ALLOW_HEADERS, headers);
}

/// The host that the request names, without its port.
fn host<B>(request: &Request<B>) -> &str {
    let header = request.headers().get(HOST).and_then(|host| host.to_str().ok());
    let authority = request.uri().authority().map(http::uri::Authority::as_str);
    let host = header.or(authority).unwrap_or_default();
    let (name, port) = host.rsplit_once(':').unwrap_or((host, ""));
    if !port.is_empty() && !port.bytes().all(|byte| byte.is_ascii_digit()) {
        return host;
    }
    match name.strip_prefix('[').and_then(|name| name.strip_suffix(']')) {
        Some(address) => address,
        // An IPv6 address without brackets has no port.
        None if name.contains(':') => host,
        None => name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request_to(host: &str) -> Request<()> {
        Request::get("/v3/kv/put").header(HOST, host).body(()).unwrap()
    }

    #[test]
    fn the_host_is_read_without_its_port() {
        for (text, expected) in [
            ("example.com:2379", "example.com"),
            ("example.com", "example.com"),
            ("127.0.0.1:1", "127.0.0.1"),
            ("[::1]:2379", "::1"),
            ("[::1]", "[::1]"),
            ("::1", "::1"),
            ("", ""),
        ] {
            assert_eq!(host(&request_to(text)), expected, "{text}");
        }
        let http2 = Request::get("http://example.com:2379/health").body(()).unwrap();
        assert_eq!(host(&http2), "example.com");
    }

    #[test]
    fn an_unknown_host_is_refused() {
        let hosts = AllowList::of_hosts(["example.com".to_owned()]);
        assert!(refuse_host(&request_to("example.com:80"), &hosts).is_none());
        assert!(refuse_host(&request_to("evil.com"), &AllowList::of_hosts([])).is_none());
        let refused = refuse_host(&request_to("evil.com"), &hosts).unwrap();
        assert_eq!(refused.status(), 421);
        let text = String::from_utf8(refused.into_body().to_vec()).unwrap();
        assert!(text.contains("CVE-2018-5702") && text.contains("--host-whitelist \"evil.com\""));
    }

    #[test]
    fn origins_are_allowed_by_the_list() {
        let allowed = |origins: &AllowList, origin: Option<&'static str>| {
            let requested = origin
                .map(|origin| (ORIGIN, HeaderValue::from_static(origin)))
                .into_iter()
                .collect();
            let mut answer = HeaderMap::new();
            allow_origin(&requested, origins, &mut answer);
            let is_complete = answer.len() == 3;
            let origin = answer.remove(ACCESS_CONTROL_ALLOW_ORIGIN);
            assert_eq!(origin.is_some(), is_complete, "all three headers or none");
            origin.map(|origin| origin.to_str().unwrap().to_owned())
        };
        let everyone = AllowList::of_origins(["*".to_owned()]);
        assert_eq!(allowed(&everyone, None).as_deref(), Some("*"));
        assert_eq!(allowed(&everyone, Some("http://a")).as_deref(), Some("*"));
        let some = AllowList::of_origins(["http://a".to_owned()]);
        assert_eq!(allowed(&some, Some("http://a")).as_deref(), Some("http://a"));
        assert_eq!(allowed(&some, Some("http://b")), None);
        assert_eq!(allowed(&some, None), None);
    }
}
