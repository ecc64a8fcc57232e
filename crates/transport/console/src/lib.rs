//! The console: pages for people under `/console/`, served by a member or by `etcdctl console`.
//!
//! The pages are made from `web/` and kept in `dist/`, so that a build needs no Node; `just console` rebuilds them. They use the JSON
//! gateway like any other client: whoever opens them may do what their etcd user may, and nothing else.

mod page;

use std::io::Write;

use bytes::Bytes;
use http::header::{
    ACCEPT, ACCEPT_ENCODING, ALLOW, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_SECURITY_POLICY,
    CONTENT_TYPE, ETAG, HeaderMap, HeaderName, HeaderValue, IF_NONE_MATCH, LOCATION,
    REFERRER_POLICY, USER_AGENT, VARY, X_CONTENT_TYPE_OPTIONS, X_FRAME_OPTIONS,
};
use http::{Method, Request, Response, StatusCode};
pub use retcd_config::console::{Mode, Settings};

pub use self::page::Label;

/// Name, content and compressed content of each file beside the page.
const FILES: &[(&str, &[u8], &[u8])] = include!(concat!(env!("OUT_DIR"), "/files.rs"));

/// Scripts, styles and calls come from this member only, and no other page may show these in a frame.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// Allows the one inline script of `etcdctl console`.
const INLINE_SOURCE: &str =
    concat!("script-src 'self' 'sha256-", env!("INLINE_SCRIPT_SHA256"), "'");

/// A file as it is sent.
struct Ready {
    plain: Bytes,
    compressed: Bytes,
    tag: HeaderValue,
}

/// Answers requests under `/console`, and redirects a browser from `/`. `None` for other requests,
/// and while there is no console.
pub fn answer<B>(request: &Request<B>, settings: &Settings) -> Option<Response<Bytes>> {
    let path = request.uri().path();
    // The port of `etcdctl console` has no clients that expect etcd's 404.
    let is_redirected_root = path == "/" && (settings.is_etcdctl || is_navigation(request));
    let rest = if is_redirected_root { "" } else { path.strip_prefix("/console")? };
    if settings.mode == Mode::Off || !(rest.is_empty() || rest.starts_with('/')) {
        return None;
    }
    let mut response = if !matches!(*request.method(), Method::GET | Method::HEAD) {
        let mut response = plain(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
        response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        response
    } else if rest.is_empty() {
        // A browser remembers a permanent redirect, even after the console is turned off.
        let status =
            if is_redirected_root { StatusCode::FOUND } else { StatusCode::MOVED_PERMANENTLY };
        let mut response = plain(status, "");
        response.headers_mut().insert(LOCATION, HeaderValue::from_static("/console/"));
        response
    } else {
        match file(&rest[1..], settings) {
            Some((content_type, ready)) => content(request.headers(), content_type, &ready),
            None => plain(StatusCode::NOT_FOUND, "404 page not found\n"),
        }
    };
    let headers = response.headers_mut();
    headers.insert(CONTENT_SECURITY_POLICY, policy(settings));
    let policies: [(HeaderName, &'static str); 3] = [
        (X_FRAME_OPTIONS, "DENY"),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
    ];
    for (name, value) in policies {
        headers.insert(name, HeaderValue::from_static(value));
    }
    Some(response)
}

/// Whether a browser opens a page. Java's `HttpURLConnection` also asks for HTML by default.
fn is_navigation<B>(request: &Request<B>) -> bool {
    let header = |name| request.headers().get(name).and_then(|value| value.to_str().ok());
    let first_type = header(ACCEPT).and_then(|types| types.split(',').next());
    request.method() == Method::GET
        && first_type.is_some_and(|name| name.trim() == "text/html")
        && !header(USER_AGENT).is_some_and(|agent| agent.contains("Java/"))
}

fn policy(settings: &Settings) -> HeaderValue {
    if !settings.is_etcdctl {
        return HeaderValue::from_static(POLICY);
    }
    HeaderValue::try_from(POLICY.replace("script-src 'self'", INLINE_SOURCE))
        .expect("the policy is ASCII")
}

fn plain(status: StatusCode, text: &'static str) -> Response<Bytes> {
    let mut response = Response::new(Bytes::from_static(text.as_bytes()));
    *response.status_mut() = status;
    let text = HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(CONTENT_TYPE, text);
    response
}

fn file(path: &str, settings: &Settings) -> Option<(&'static str, Ready)> {
    if path.is_empty() || path == "index.html" {
        return Some(("text/html; charset=utf-8", Ready::compress(page::render(settings).into())));
    }
    let (_, plain, compressed) = FILES.iter().find(|(name, ..)| *name == path)?;
    let content_type = match path.rsplit('.').next() {
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        _ => "text/plain; charset=utf-8",
    };
    Some((content_type, Ready::new(Bytes::from_static(plain), Bytes::from_static(compressed))))
}

fn content(headers: &HeaderMap, content_type: &'static str, ready: &Ready) -> Response<Bytes> {
    let is_known = headers.get(IF_NONE_MATCH) == Some(&ready.tag);
    let accepted = headers.get(ACCEPT_ENCODING).and_then(|value| value.to_str().ok());
    let takes_gzip =
        accepted.is_some_and(|names| names.split(',').any(|name| name.trim() == "gzip"));
    let body = match (is_known, takes_gzip) {
        (true, _) => Bytes::new(),
        (false, true) => ready.compressed.clone(),
        (false, false) => ready.plain.clone(),
    };
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(ETAG, ready.tag.clone());
    // Asked for each time, so that a new release is seen at once.
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    headers.insert(VARY, HeaderValue::from_static("accept-encoding"));
    if is_known {
        *response.status_mut() = StatusCode::NOT_MODIFIED;
    } else if takes_gzip {
        headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    }
    response
}

impl Ready {
    fn compress(plain: Bytes) -> Self {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best());
        encoder.write_all(&plain).expect("writing to a vector cannot fail");
        Ready::new(plain, encoder.finish().expect("writing to a vector cannot fail").into())
    }

    fn new(plain: Bytes, compressed: Bytes) -> Self {
        // The end of a gzip file is a checksum and the length of its content.
        let end = compressed.last_chunk().map_or(0, |end| u64::from_le_bytes(*end));
        let tag =
            HeaderValue::from_str(&format!("\"{end:x}\"")).expect("digits are a header value");
        Ready { plain, compressed, tag }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    fn get(path: &str, mode: Mode, headers: &[(HeaderName, &str)]) -> Option<Response<Bytes>> {
        let mut request = Request::get(path);
        for (name, value) in headers {
            request = request.header(name, *value);
        }
        answer(&request.body(()).unwrap(), &settings(mode))
    }

    fn settings(mode: Mode) -> Settings {
        Settings {
            mode,
            cluster: String::new(),
            member: "m1".to_owned(),
            color: None,
            is_etcdctl: false,
        }
    }

    fn text(response: &Response<Bytes>) -> &str {
        std::str::from_utf8(response.body()).unwrap()
    }

    #[test]
    fn the_page_says_whether_it_may_change_something() {
        for (mode, meta) in [(Mode::Edit, "content=\"edit\""), (Mode::Read, "content=\"read\"")] {
            let page = get("/console/", mode, &[]).unwrap();
            assert!(text(&page).contains(meta), "{mode:?}");
            assert_eq!(page.headers()[CONTENT_TYPE], "text/html; charset=utf-8");
        }
        assert!(get("/console/", Mode::Off, &[]).is_none());
    }

    #[test]
    fn the_licenses_of_bundled_libraries_are_served() {
        let licenses = get("/console/licenses.md", Mode::Read, &[]).unwrap();
        assert!(
            ["preact", "d3-hierarchy", "diff"].iter().all(|name| text(&licenses).contains(name))
        );
    }

    #[test]
    fn all_files_that_the_page_names_are_served() {
        let page = get("/console/", Mode::Edit, &[]).unwrap();
        let mut names = text(&page).split(['"', '\'']).filter_map(|part| part.strip_prefix("./"));
        assert!(names.clone().count() >= 2);
        assert!(names.all(|name| {
            get(&format!("/console/{name}"), Mode::Edit, &[]).unwrap().status() == StatusCode::OK
        }));
    }

    #[test]
    fn no_page_may_load_or_frame_anything_foreign() {
        for path in ["/console", "/console/", "/console/console.js", "/console/nothing"] {
            let response = get(path, Mode::Read, &[]).unwrap();
            let headers = response.headers();
            assert_eq!(headers[CONTENT_SECURITY_POLICY], POLICY);
            assert_eq!(
                (&headers[X_FRAME_OPTIONS], &headers[X_CONTENT_TYPE_OPTIONS]),
                (&HeaderValue::from_static("DENY"), &HeaderValue::from_static("nosniff"))
            );
        }
    }

    #[test]
    fn files_are_compressed_and_sent_once() {
        let first =
            get("/console/console.js", Mode::Read, &[(ACCEPT_ENCODING, "br, gzip")]).unwrap();
        assert_eq!(first.headers()[CONTENT_ENCODING], "gzip");
        let mut content = Vec::new();
        flate2::read::GzDecoder::new(&first.body()[..]).read_to_end(&mut content).unwrap();
        assert_eq!(content, include_bytes!("../dist/console.js"));
        let tag = first.headers()[ETAG].to_str().unwrap();
        let again = get("/console/console.js", Mode::Read, &[(IF_NONE_MATCH, tag)]).unwrap();
        assert_eq!((again.status(), again.body().len()), (StatusCode::NOT_MODIFIED, 0));
        let other = get("/console/", Mode::Read, &[(IF_NONE_MATCH, tag)]).unwrap();
        assert_eq!(other.status(), StatusCode::OK);
    }

    #[test]
    fn only_a_browser_is_redirected_from_the_root() {
        let html = || (ACCEPT, "text/html,application/xhtml+xml,*/*;q=0.8");
        let redirect = get("/", Mode::Read, &[html()]).unwrap();
        assert_eq!(redirect.status(), StatusCode::FOUND);
        assert_eq!(redirect.headers()[LOCATION], "/console/");
        assert!(get("/", Mode::Off, &[html()]).is_none());
        assert!(get("/other", Mode::Read, &[html()]).is_none());
        assert!(get("/", Mode::Read, &[html(), (USER_AGENT, "Java/17.0.2")]).is_none());
        for types in ["*/*", "application/json, text/html", "text/html;q=0"] {
            assert!(get("/", Mode::Read, &[(ACCEPT, types)]).is_none(), "{types}");
        }
    }

    #[test]
    fn other_paths_and_methods_are_refused() {
        assert!(get("/consoles", Mode::Edit, &[]).is_none());
        assert!(get("/", Mode::Edit, &[]).is_none());
        let status = |path| get(path, Mode::Edit, &[]).unwrap().status();
        assert_eq!(status("/console/../v3"), StatusCode::NOT_FOUND);
        assert_eq!(status("/console"), StatusCode::MOVED_PERMANENTLY);
        let post = Request::post("/console/").body(()).unwrap();
        assert_eq!(
            answer(&post, &settings(Mode::Edit)).unwrap().status(),
            StatusCode::METHOD_NOT_ALLOWED
        );
    }
}
