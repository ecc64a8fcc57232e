//! The proxy's [`Backend`]: routes the calls that arrive on its client ports.

use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response};
use prost::Message as _;
use retcd_api::error::RpcError;
use retcd_http_server::grpc::{Body, MessageStream, Metadata};
use retcd_http_server::memory_budget::MemoryBudget;
use retcd_ports::calls::{Call, Requests};
use retcd_ports::client_port::{Backend, Client, Settings, UpgradeSlot};
use retcd_routes::Rpc;
use retcd_telemetry::metrics::Metrics;
use tokio::io::{AsyncRead, AsyncWrite};

use super::Proxy;
use super::keep_alive::KeepAlive;
use super::keys::{Keys, decode, forward};
use super::streams::Forwarded;
use super::{admin, log, namespace, watch};

impl Backend for Proxy {
    fn metrics(&self) -> &Arc<Metrics> {
        &self.metrics
    }

    fn memory(&self) -> &Arc<MemoryBudget> {
        &self.memory
    }

    async fn unary(
        &self,
        call: &mut Call<&Metrics>,
        metadata: &Metadata,
        message: Bytes,
        client: &Client,
    ) -> Result<Body, RpcError> {
        let rpc = call.rpc;
        if self.settings.logs_calls {
            log::request(rpc, client.remote, &message);
        }
        let answer = self.answer(rpc, metadata, message).await;
        if self.settings.logs_calls {
            log::answer(rpc, client.remote, &answer);
        }
        let answer = answer?;
        call.sent(answer.len());
        Ok(Body::message(&[], answer))
    }

    fn server_stream(
        self: &Arc<Self>,
        rpc: Rpc,
        metadata: &Metadata,
        message: Bytes,
    ) -> Result<Body, RpcError> {
        if rpc == Rpc::RangeStream && self.is_typed() {
            return Err(RpcError::other(
                retcd_api::error::Code::Unimplemented,
                "RangeStream is not supported by the gRPC proxy with a namespace, leasing or ordering",
            ));
        }
        if self.has_namespace() {
            namespace::check_method(rpc, &message)?;
        }
        let client = self.users.of(metadata)?.client(metadata.requires_leader, metadata.timeout);
        if self.settings.logs_calls {
            log::request(rpc, None, &message);
        }
        let mut stream: Box<dyn MessageStream> = Box::new(Forwarded::new(client, rpc, message));
        if rpc == Rpc::Observe && self.has_namespace() {
            stream = Box::new(namespace::Leaders::new(stream));
        }
        Ok(self.logged(rpc, stream))
    }

    fn bidi_stream(
        self: &Arc<Self>,
        rpc: Rpc,
        metadata: &Metadata,
        requests: Requests,
    ) -> Result<Body, RpcError> {
        let (user, needs_leader) = (self.users.of(metadata)?, metadata.requires_leader);
        let requests =
            if self.settings.logs_calls { log::requests(rpc, requests) } else { requests };
        let stream: Box<dyn MessageStream> = if rpc == Rpc::Watch {
            Box::new(watch::Stream::open(&self.watches, user, needs_leader, requests))
        } else {
            let leader = needs_leader.then_some(&self.leader);
            Box::new(KeepAlive::open(user.client(needs_leader, None), leader, requests))
        };
        Ok(self.logged(rpc, stream))
    }

    async fn http<B>(
        self: &Arc<Self>,
        request: Request<B>,
        _: &Client,
        _: &Settings,
        _: &UpgradeSlot,
    ) -> Response<Body>
    where
        B: http_body::Body<Data = Bytes> + Unpin + Send + Sync + 'static,
    {
        // No admin endpoint takes a request body, so it is dropped unread.
        let request = request.map(drop);
        admin::answer(self, &request).await.map(Body::Plain)
    }

    /// Never called: no request is upgraded.
    async fn websocket(
        self: &Arc<Self>,
        _: retcd_gateway::Upgrade,
        _: impl AsyncRead + AsyncWrite + Unpin + Send,
        _: &Client,
        _: &Settings,
    ) {
    }
}

impl Proxy {
    fn logged(&self, rpc: Rpc, stream: Box<dyn MessageStream>) -> Body {
        Body::Stream(if self.settings.logs_calls { log::answers(rpc, stream) } else { stream })
    }

    fn has_namespace(&self) -> bool {
        !self.settings.namespace.is_empty()
    }

    /// Whether the proxy must decode KV requests.
    fn is_typed(&self) -> bool {
        let settings = &self.settings;
        settings.is_ordered || self.has_namespace() || !settings.leasing_prefix.is_empty()
    }

    async fn answer(
        &self,
        rpc: Rpc,
        metadata: &Metadata,
        message: Bytes,
    ) -> Result<Bytes, RpcError> {
        let user = self.users.of(metadata)?;
        let client = user.client(metadata.requires_leader, metadata.timeout);
        if self.has_namespace() {
            namespace::check_method(rpc, &message)?;
            Box::pin(namespace::check_request(&client, &self.settings.namespace, rpc, &message))
                .await?;
        }
        let (cache, is_typed) = (&*self.cache, self.is_typed());
        let keys = Keys { cache, writes: &self.writes, user: &user, client: &client, is_typed };
        match rpc {
            Rpc::Range => keys.range(message).await,
            Rpc::Put | Rpc::DeleteRange => keys.write(rpc, message).await,
            Rpc::Txn => keys.txn(message).await,
            Rpc::Compact => keys.compact(message).await,
            Rpc::LeaseTimeToLive => keys.lease_time_to_live(message).await,
            Rpc::Leader if self.has_namespace() => {
                let answer = forward(&client, rpc, &message).await?;
                namespace::check_leader(&answer).map(|_| answer)
            }
            Rpc::Authenticate => {
                let answer = forward(&client, rpc, &message).await?;
                self.users.note_login(&decode(&message)?, &decode(&answer)?);
                Ok(answer)
            }
            Rpc::MemberList => match self.members.list() {
                Some(members) => Ok(members.encode_to_vec().into()),
                None => forward(&client, rpc, &message).await,
            },
            _ => {
                let answer = forward(&client, rpc, &message).await;
                let changes_keys = matches!(
                    rpc,
                    Rpc::LeaseRevoke
                        | Rpc::Lock
                        | Rpc::Unlock
                        | Rpc::Campaign
                        | Rpc::Proclaim
                        | Rpc::Resign
                );
                if changes_keys && let Ok(answer) = &answer {
                    self.writes.record(answer);
                }
                // An auth change may change what users can read.
                if changes_keys || rpc.service() == "etcdserverpb.Auth" {
                    cache.clear();
                }
                answer
            }
        }
    }
}
