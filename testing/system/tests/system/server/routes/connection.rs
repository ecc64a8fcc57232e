//! [`Connection`]: calls any method with a JSON request, by gRPC or through the gateway.

use std::sync::Arc;

use bytes::Bytes;
use retcd_api::json::Method;
use retcd_routes::{Rpc, RpcType};
use retcd_testkit::Authority;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

pub(super) struct Connection {
    sender: h2::client::SendRequest<Bytes>,
    /// As the audit log shows it.
    pub(super) address: String,
    pub(super) token: Option<String>,
}

impl Connection {
    /// Uses TLS if there is a `certificate`: a CA and a common name.
    pub(super) async fn open(endpoint: &str, certificate: Option<(&Authority, &str)>) -> Self {
        let socket = TcpStream::connect(endpoint).await.unwrap();
        socket.set_nodelay(true).unwrap();
        let address = socket.local_addr().unwrap().to_string();
        let Some((ca, name)) = certificate else { return Self::over(socket, address).await };
        ca.sign(name, &[]);
        let read = |name| CertificateDer::from_pem_file(ca.path(&format!("{name}.crt"))).unwrap();
        let key = PrivateKeyDer::from_pem_file(ca.path(&format!("{name}.key"))).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(read("ca")).unwrap();
        let provider = Arc::new(tokio_rustls::rustls::crypto::aws_lc_rs::default_provider());
        let config =
            ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let config = config.unwrap().with_root_certificates(roots);
        let mut config = config.with_client_auth_cert(vec![read(name)], key).unwrap();
        config.alpn_protocols = vec![b"h2".to_vec()];
        let host = "127.0.0.1".try_into().unwrap();
        let socket = TlsConnector::from(Arc::new(config)).connect(host, socket).await.unwrap();
        Self::over(socket, address).await
    }

    async fn over(
        io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        address: String,
    ) -> Self {
        let (sender, connection) = h2::client::handshake(io).await.unwrap();
        tokio::spawn(connection);
        Connection { sender, address, token: None }
    }

    /// Returns the first response, or the error message.
    pub(super) async fn call(
        &self,
        rpc: Rpc,
        gateway_path: Option<&str>,
        request: &Value,
    ) -> Result<Value, String> {
        let response = match gateway_path {
            Some(path) => self.call_gateway(rpc, path, request).await?,
            None => self.call_grpc(rpc, request).await?,
        };
        match response["cancel_reason"].as_str() {
            Some(reason) => Err(reason.to_owned()),
            None => Ok(response),
        }
    }

    async fn call_grpc(&self, rpc: Rpc, request: &Value) -> Result<Value, String> {
        let method = Method::from_path(rpc.path()).unwrap();
        let message = method.request(request.to_string().as_bytes()).unwrap();
        let len = u32::try_from(message.len()).unwrap().to_be_bytes();
        let frame = [&[0][..], &len, &message].concat();
        let (head, mut body) = self.post(rpc.path(), "application/grpc", frame).await;
        let parse = |data: &[u8]| {
            let ([_, len @ ..], rest) = data.split_first_chunk::<5>()?;
            let mut json = Vec::new();
            method.response(rest.get(..u32::from_be_bytes(*len) as usize)?, &mut json).unwrap();
            serde_json::from_slice(&json).ok()
        };
        if let Some(response) = first_message(&mut body, parse).await {
            return Ok(response);
        }
        let trailers = body.trailers().await.ok().flatten().unwrap_or(head.headers);
        Err(trailers["grpc-message"].to_str().unwrap().replace("%20", " "))
    }

    async fn call_gateway(&self, rpc: Rpc, path: &str, request: &Value) -> Result<Value, String> {
        let (path, request) = (format!("/v3/{path}"), request.to_string().into_bytes());
        let (head, mut body) = self.post(&path, "application/json", request).await;
        let parse =
            |data: &[u8]| serde_json::Deserializer::from_slice(data).into_iter().next()?.ok();
        match first_message(&mut body, parse).await {
            Some(it) if !head.status.is_success() || it.get("error").is_some() => {
                Err(it.to_string())
            }
            Some(mut it) if rpc.kind() != RpcType::Unary => Ok(it["result"].take()),
            response => response.ok_or_else(|| head.status.to_string()),
        }
    }

    async fn post(
        &self,
        path: &str,
        content_type: &str,
        body: Vec<u8>,
    ) -> (http::response::Parts, h2::RecvStream) {
        let mut request = http::Request::post(format!("http://127.0.0.1{path}"));
        request = request.header("content-type", content_type).header("te", "trailers");
        if let Some(token) = &self.token {
            request = request.header("authorization", token);
        }
        let mut sender = self.sender.clone().ready().await.unwrap();
        let (response, mut stream) = sender.send_request(request.body(()).unwrap(), false).unwrap();
        // The member may have refused the call already.
        let _ = stream.send_data(body.into(), true);
        response.await.unwrap().into_parts()
    }
}

async fn first_message(
    body: &mut h2::RecvStream,
    parse: impl Fn(&[u8]) -> Option<Value>,
) -> Option<Value> {
    let mut data = Vec::new();
    loop {
        let piece = body.data().await?.ok()?;
        body.flow_control().release_capacity(piece.len()).unwrap();
        data.extend_from_slice(&piece);
        if let Some(message) = parse(&data) {
            return Some(message);
        }
    }
}
