//! [`Caller`]: unary calls whose bytes the test chooses.

use bytes::Bytes;
use prost::Message;
use retcd_api::etcdserverpb as pb;
use retcd_testkit::CLUSTER_TIMEOUT;
use tonic::Status;
use tonic::transport::Channel;

use crate::server::verbatim;

pub(super) const PASSWORD: &str = "p";

/// A user's connection to one member.
pub(super) struct Caller {
    pub(super) user: &'static str,
    token: Option<String>,
    channel: Channel,
}

impl Caller {
    pub(super) fn new(channel: Channel) -> Self {
        Caller { user: "nobody", token: None, channel }
    }

    /// The same user and token at another member.
    pub(super) fn at(&self, channel: Channel) -> Self {
        Caller { user: self.user, token: self.token.clone(), channel }
    }

    pub(super) async fn login(&self, user: &'static str) -> Self {
        let token = Some(self.new_token(user).await.unwrap());
        Caller { user, token, channel: self.channel.clone() }
    }

    pub(super) async fn new_token(&self, user: &str) -> Result<String, Status> {
        let login = pb::AuthenticateRequest { name: user.into(), password: PASSWORD.into() };
        Ok(self.call::<pb::AuthenticateResponse>("Auth/Authenticate", &login).await?.token)
    }

    pub(super) async fn call<R: Message + Default>(
        &self,
        method: &str,
        request: &impl Message,
    ) -> Result<R, Status> {
        Ok(R::decode(self.send(method, request.encode_to_vec()).await?).unwrap())
    }

    pub(super) async fn send(&self, method: &str, message: Vec<u8>) -> Result<Bytes, Status> {
        let mut request = tonic::Request::new(message);
        request.set_timeout(CLUSTER_TIMEOUT);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.parse().unwrap());
        }
        verbatim::call(self.channel.clone(), &format!("/etcdserverpb.{method}"), request).await
    }
}
