//! [`Caller`]: unary calls whose bytes the test chooses.

use bytes::{Buf, BufMut, Bytes};
use prost::Message;
use retcd_api::etcdserverpb as pb;
use retcd_testkit::CLUSTER_TIMEOUT;
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::Channel;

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
        let mut grpc = tonic::client::Grpc::new(self.channel.clone());
        grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let path = format!("/etcdserverpb.{method}").parse().unwrap();
        Ok(grpc.unary(request, path, Verbatim).await?.into_inner())
    }
}

struct Verbatim;

impl Codec for Verbatim {
    type Encode = Vec<u8>;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Verbatim
    }

    fn decoder(&mut self) -> Self {
        Verbatim
    }
}

impl Encoder for Verbatim {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, message: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for Verbatim {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
