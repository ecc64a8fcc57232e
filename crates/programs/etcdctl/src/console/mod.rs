//! The server behind `etcdctl console`: the console's pages on loopback, and their calls as etcdctl's user.
//!
//! ```text
//!   browser ──► access.rs ──► calls.rs ──► cluster.rs ──► survey/link.rs ──► members
//!               Host, Origin, allowed      chooses a      one endpoint
//!               token         methods      member
//!                                └──► etcd_keys.rs   the Keys page from etcd's API
//! ```
//!
//! Members are called over gRPC, so a certificate's common name is a user, and no member needs a console or a JSON gateway.

mod access;
mod calls;
mod cluster;
mod etcd_keys;
mod overview_page;

use std::io::Write;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::{CACHE_CONTROL, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use retcd_api::error::Code;
use retcd_console::{Label, Mode};
use retcd_http_server::grpc::Body;
use retcd_http_server::{http_response, http1};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use self::access::Access;
use self::calls::Calls;
pub(crate) use self::cluster::Cluster;
use crate::doctor;

/// Members and the client have lower limits, and report them.
const LIMITS: retcd_gateway::Limits = retcd_gateway::Limits::new(64 << 20);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The longest delay of the start for reading the cluster's name and color.
const LABEL_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct Console {
    port: u16,
    access: Access,
    settings: retcd_console::Settings,
    calls: Calls,
    /// The user as whom the members are called, if it is known.
    user: Option<String>,
    /// The start and the report of the last examination.
    examination: Mutex<Option<(Instant, Value)>>,
}

impl Console {
    pub(crate) fn new(
        port: u16,
        cluster: Arc<Cluster>,
        user: Option<String>,
        may_edit: bool,
    ) -> Self {
        let mode = if may_edit { Mode::Edit } else { Mode::Read };
        Console {
            port,
            access: Access::new(),
            settings: retcd_console::Settings {
                mode,
                cluster: String::new(),
                member: String::new(),
                color: None,
                is_etcdctl: true,
            },
            calls: Calls { cluster, may_edit },
            user,
            examination: Mutex::default(),
        }
    }

    /// Takes `--console-name` and `--console-color` from the first member that serves a console.
    pub(crate) async fn read_label(&mut self) {
        let (connector, started) = (self.calls.cluster.connector(), Instant::now());
        for (link, _) in self.calls.cluster.ranked(true) {
            let Some(timeout) = LABEL_TIMEOUT.checked_sub(started.elapsed()) else { return };
            let page = crate::http::get(&connector, &link.endpoint, "/console/", timeout).await;
            if let Some(label) = page.ok().and_then(|page| Label::parse(&page.body)) {
                label.apply(&mut self.settings);
                return;
            }
        }
    }

    /// The URL that admits the next browser.
    pub(crate) fn url(&self) -> String {
        format!("http://127.0.0.1:{}/console/#token={}", self.port, self.access.token())
    }

    /// Serves until it is dropped. Must run in a `LocalSet`.
    pub(crate) async fn serve(self, listener: TcpListener) {
        let (console, mut connections) = (Rc::new(self), JoinSet::new());
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                // Descriptors are short.
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let _ = stream.set_nodelay(true);
            while connections.try_join_next().is_some() {}
            let console = console.clone();
            connections.spawn_local(async move {
                let answer = |request| Box::pin(console.answer(request));
                http1::serve(stream, Bytes::new(), answer, &CancellationToken::new()).await;
            });
        }
    }

    /// For fuzzing.
    pub(crate) fn session_secret(&self) -> &str {
        &self.access.session
    }

    pub(crate) async fn answer<B>(&self, request: Request<B>) -> Response<Body>
    where
        B: http_body::Body<Data = Bytes> + Unpin + Send + 'static,
    {
        if let Err(reason) = access::check_origin(request.headers()) {
            return refusal(StatusCode::FORBIDDEN, Code::PermissionDenied, reason);
        }
        // The files are public: they show only the cluster's name and color.
        if request.method() != Method::POST
            && let Some(page) = retcd_console::answer(&request, &self.settings)
        {
            return page.map(Body::Plain);
        }
        let (path, is_post) = (request.uri().path(), request.method() == Method::POST);
        let mut response = if is_post && path == "/console/session" {
            self.open_session(&request)
        } else if !self.access.admits(request.headers()) {
            no_session()
        } else if is_post && path == "/console/doctor" {
            json_response(StatusCode::OK, &self.examine().await)
        } else if is_post && path == "/console/overview" {
            Box::pin(overview_page::answer(&self.calls, request.into_body())).await.map(Body::from)
        } else {
            retcd_gateway::handle(request, &self.calls, LIMITS).await.map(Body::from)
        };
        response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        http_response::forbid_sniffing(response.headers_mut());
        response
    }

    fn open_session<B>(&self, request: &Request<B>) -> Response<Body> {
        let Some(session) = self.access.redeem(request.headers()) else { return no_session() };
        // The console keeps serving if nobody reads its output any more.
        let _ = writeln!(
            std::io::stderr(),
            "A browser has opened the console. This URL admits one more:"
        );
        let _ = writeln!(std::io::stdout(), "{}", self.url());
        json_response(StatusCode::OK, &json!({"session": session, "user": self.user}))
    }

    /// The findings of `etcdctl doctor --no-hashes`. Requests that wait for a running examination share the next one.
    async fn examine(&self) -> Value {
        let requested = Instant::now();
        let mut last = self.examination.lock().await;
        if let Some((_, report)) = last.as_ref().filter(|(started, _)| *started > requested) {
            return report.clone();
        }
        let started = Instant::now();
        let facts = Box::pin(doctor::collect(&self.calls.cluster.connector(), &[])).await;
        last.insert((started, retcd_health::examine(&facts).to_json(&facts))).1.clone()
    }
}

fn no_session() -> Response<Body> {
    refusal(
        StatusCode::UNAUTHORIZED,
        Code::Unauthenticated,
        "open the newest URL that etcdctl console has printed; each works once",
    )
}

/// An error in the form of the JSON gateway.
fn refusal(status: StatusCode, code: Code, message: &str) -> Response<Body> {
    json_response(status, &json!({"code": code as i32, "message": message}))
}

fn json_response(status: StatusCode, value: &Value) -> Response<Body> {
    http_response::respond(status, "application/json", value.to_string()).map(Body::Plain)
}
