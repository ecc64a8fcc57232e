//! The calls of the console's pages: which are allowed, and which member gets each.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::HeaderMap;
use retcd_api::error::{Code, RpcError};
use retcd_client::{Client, EncodedStream, Error};
use retcd_gateway::{Answers, Message, Requests};
use retcd_http_server::grpc::MessageReader;

use super::cluster::{Cluster, no_answer};
use super::etcd_keys;
use crate::diagnosis::cause;
use crate::failure::is_unimplemented;
use crate::lock_queues::{self, Budget};
use crate::survey::link::Link;
use crate::survey::monitor::is_leader;

/// Metadata with the ID of the member that is to get a call.
const TARGET: &str = "console-member";
/// For calls that take as long as the database needs. Keepalive pings end them if their member hangs.
const LONG_TIMEOUT: Duration = Duration::from_secs(3600);
const WATCH: &str = "/etcdserverpb.Watch/Watch";
const MOVE_LEADER: &str = "/etcdserverpb.Maintenance/MoveLeader";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Effect {
    Read,
    Change,
}

/// The unary methods that the pages use. The console holds etcdctl's credentials, so it passes on no others.
fn effect(method: &str) -> Option<Effect> {
    let (service, name) = method.rsplit_once('/')?;
    Some(match (service.rsplit('.').next()?, name) {
        ("Inspection", _)
        | ("KV", "Range")
        | ("Lease", "LeaseLeases" | "LeaseTimeToLive")
        | ("Maintenance", "Status")
        | ("Auth", "AuthStatus" | "UserGet" | "UserList" | "RoleGet" | "RoleList") => Effect::Read,
        ("KV", "Txn" | "Compact")
        | ("Lease", "LeaseRevoke")
        | ("Cluster", "MemberAdd" | "MemberPromote" | "MemberRemove")
        | ("Maintenance", "Alarm" | "Defragment")
        | ("Operations", "TransferLeadership") => Effect::Change,
        _ => return None,
    })
}

pub(super) struct Calls {
    pub(super) cluster: Arc<Cluster>,
    pub(super) may_edit: bool,
}

impl retcd_gateway::Services for Calls {
    async fn unary(
        &self,
        method: &'static str,
        metadata: HeaderMap,
        request: Bytes,
    ) -> Result<Message, RpcError> {
        let effect = effect(method).ok_or_else(|| not_passed_on(method))?;
        if effect == Effect::Change && !self.may_edit {
            return Err(RpcError::other(
                Code::FailedPrecondition,
                "the console is read-only: start etcdctl console with --edit",
            ));
        }
        let answer = match method {
            "/etcdserverpb.Maintenance/Status" => {
                self.cluster.status().await.map(|status| encode(&status))
            }
            "/retcdpb.Inspection/Overview" => {
                Box::pin(self.cluster.overview(decode(request)?)).await.map(|it| encode(&it))
            }
            "/retcdpb.Inspection/Health" => Ok(encode(&Box::pin(self.cluster.health()).await)),
            "/retcdpb.Inspection/Decode" => {
                let request = decode(request)?;
                let decoded =
                    tokio::task::spawn_blocking(move || retcd_values::decode(&request)).await;
                Ok(encode(&decoded.map_err(|_| RpcError::Stopped)?))
            }
            _ => Box::pin(self.forward(method, effect, &metadata, &request)).await,
        };
        Ok(Message { first: answer.map_err(for_page)?, rest: None })
    }

    fn server_stream(
        &self,
        method: &'static str,
        _: HeaderMap,
        _: Bytes,
    ) -> Result<Box<dyn Answers>, RpcError> {
        Err(not_passed_on(method))
    }

    /// A watch, of which only the first request counts. The page opens it again if its member fails.
    fn bidi_stream(
        &self,
        method: &'static str,
        _: HeaderMap,
        mut requests: Requests,
    ) -> Result<Box<dyn Answers>, RpcError> {
        if method != WATCH {
            return Err(not_passed_on(method));
        }
        let link = self.cluster.best().ok_or_else(|| self.cluster.silence());
        let client = link.and_then(|it| it.client.clone()).map_err(for_page)?;
        Ok(Box::new(Watch::Opening(Box::pin(async move {
            let request = std::future::poll_fn(|context| requests.poll_next(context)).await;
            client
                .stream_encoded(WATCH, &request.unwrap_or_else(|| Ok(Bytes::new()))?)
                .await
                .map_err(for_page)
        }))))
    }
}

impl Calls {
    /// Tries the members in their order. A change goes to another member only if the one before has certainly not executed it.
    async fn forward(
        &self,
        method: &'static str,
        effect: Effect,
        metadata: &HeaderMap,
        request: &Bytes,
    ) -> Result<Bytes, Error> {
        let mut links = self.cluster.ranked(method.starts_with("/retcdpb."));
        links.retain(|(_, seen)| seen.current().is_some());
        let (mut method, mut target) = (
            method,
            metadata.get(TARGET).map(|id| id.to_str().ok().and_then(|id| id.parse().ok())),
        );
        if method.ends_with("/TransferLeadership") {
            // Only the leader serves etcd's form of this call.
            if let Some((_, seen)) =
                links.iter().find(|(_, seen)| seen.current().is_some_and(is_leader))
            {
                (method, target) = (MOVE_LEADER, Some(seen.member_id()));
            }
        }
        if method.ends_with("/Defragment") || target.is_some() {
            links.retain(|(_, seen)| seen.member_id() == target.flatten());
            if links.is_empty() {
                return Err(Error::Rpc(RpcError::other(
                    Code::Unavailable,
                    "etcdctl does not reach this member",
                )));
            }
        }
        let mut last_error = None;
        for (link, seen) in links {
            let client = self.client(link.client.as_ref().map_err(Clone::clone)?, method, metadata);
            let error = match call(&client, method, request, seen.is_retcd).await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            let is_unsent = error.outcome() == retcd_client::Outcome::Unsent
                || error.rpc() == Some(&RpcError::NotSupportedForLearner);
            let is_silent = error.rpc().is_none();
            if is_silent {
                link.seen.lock().error = Some(error.clone());
            }
            let may_repeat = is_unsent || is_silent && effect == Effect::Read;
            if !may_repeat {
                return Err(if is_silent { unknown_outcome(&link, &error) } else { error });
            }
            last_error = Some(error);
        }
        Err(last_error.unwrap_or_else(|| self.cluster.silence()))
    }

    fn client(&self, client: &Client, method: &str, metadata: &HeaderMap) -> Client {
        let is_long = ["/Defragment", "/Compact", "/Usage", "/Locks"]
            .iter()
            .any(|name| method.ends_with(name));
        let client = client.with_timeout(if is_long {
            LONG_TIMEOUT
        } else {
            self.cluster.command_timeout()
        });
        if metadata.contains_key("hasleader") { client.needing_leader() } else { client }
    }
}

/// Calls one member. What etcd lacks is made from its own API where that is possible.
async fn call(
    client: &Client,
    method: &'static str,
    request: &Bytes,
    is_retcd: bool,
) -> Result<Bytes, Error> {
    if method == "/retcdpb.Inspection/Locks" {
        let request = decode(request.clone()).map_err(Error::Rpc)?;
        return Ok(encode(&lock_queues::list(client, request, Budget::PAGE).await?));
    }
    let error = match client.call_encoded(method, request, false).await {
        Err(error) if is_unimplemented(&error) => error,
        answer => return answer,
    };
    Ok(match method {
        "/retcdpb.Inspection/Children" => encode(
            &etcd_keys::children(client, decode(request.clone()).map_err(Error::Rpc)?).await?,
        ),
        "/retcdpb.Inspection/Search" => {
            encode(&etcd_keys::search(client, decode(request.clone()).map_err(Error::Rpc)?).await?)
        }
        "/retcdpb.Inspection/History" => {
            encode(&etcd_keys::history(client, decode(request.clone()).map_err(Error::Rpc)?).await?)
        }
        _ if is_retcd => return Err(error),
        _ => return Err(etcd_keys::needs_retcd()),
    })
}

fn unknown_outcome(link: &Link, error: &Error) -> Error {
    let text = format!(
        "{}; the change may or may not have been applied",
        cause::at(&link.endpoint, error)
    );
    Error::Rpc(RpcError::other(Code::Unknown, text))
}

fn not_passed_on(method: &str) -> RpcError {
    RpcError::other(Code::PermissionDenied, format!("etcdctl console does not pass on {method}"))
}

/// A member's error stays as it is.
fn for_page(error: Error) -> RpcError {
    match error {
        Error::Rpc(error) => error,
        error => no_answer(&cause::of(&error).unwrap_or_else(|| error.to_string())),
    }
}

fn decode<T: prost::Message + Default>(request: Bytes) -> Result<T, RpcError> {
    T::decode(request).map_err(|error| RpcError::other(Code::InvalidArgument, error.to_string()))
}

fn encode(message: &impl prost::Message) -> Bytes {
    message.encode_to_vec().into()
}

enum Watch {
    Opening(Pin<Box<dyn Future<Output = Result<EncodedStream, RpcError>> + Send>>),
    Open(EncodedStream, MessageReader),
}

impl Answers for Watch {
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, RpcError>>> {
        loop {
            match self {
                Watch::Opening(opening) => {
                    *self = Watch::Open(
                        ready!(opening.as_mut().poll(context))?,
                        MessageReader::new(usize::MAX, false),
                    );
                }
                Watch::Open(stream, reader) => {
                    if let Some(message) = reader.next_message().transpose() {
                        return Poll::Ready(Some(message));
                    }
                    match ready!(stream.poll_next(context)) {
                        Some(frames) => reader.push(frames.map_err(for_page)?),
                        None => return Poll::Ready(None),
                    }
                }
            }
        }
    }
}
