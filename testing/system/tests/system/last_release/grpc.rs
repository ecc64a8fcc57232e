//! The gRPC API: its protobuf definitions, and the status with which every method answers.

use bytes::Bytes;
use prost_reflect::{DescriptorPool, MethodDescriptor};
use retcd_testkit::{GrpcProxy, Member, TIMEOUT};

use super::difference::{Line, Observation, check};
use super::intended::Area;
use super::release::Release;

fn descriptors(release: &Release) -> DescriptorPool {
    DescriptorPool::decode(&*release.source_file("crates/api/src/generated/descriptors.bin"))
        .unwrap()
}

fn methods(pool: &DescriptorPool) -> Vec<MethodDescriptor> {
    pool.services().flat_map(|service| service.methods().collect::<Vec<_>>()).collect()
}

#[test]
fn protobuf_definitions_keep_their_numbers_and_types() {
    let Some(releases) = Release::both() else { return };
    let [old, new] = releases.map(|release| {
        let (pool, mut lines) = (descriptors(&release), Vec::new());
        for message in pool.all_messages() {
            for field in message.fields() {
                let (number, cardinality, kind) =
                    (field.number(), field.cardinality(), field.kind());
                let oneof = field.containing_oneof().map(|oneof| oneof.name().to_owned());
                let definition = format!("{number}, {cardinality:?} {kind:?}, oneof {oneof:?}");
                lines.push(Line::fact(field.full_name(), definition));
            }
        }
        for definition in pool.all_enums() {
            lines.extend(definition.values().map(|it| Line::fact(it.full_name(), it.number())));
        }
        for method in methods(&pool) {
            let [request, response] = [
                (method.is_client_streaming(), method.input()),
                (method.is_server_streaming(), method.output()),
            ]
            .map(|(is_stream, it)| {
                format!("{}{}", if is_stream { "stream " } else { "" }, it.full_name())
            });
            lines.push(Line::fact(method.full_name(), format!("{request} returns {response}")));
        }
        [Observation::of_set("proto/", lines)]
    });
    check(Area::Protobuf, &old, &new);
}

#[tokio::test]
async fn every_method_answers_with_the_same_status() {
    let Some([last, current]) = Release::both() else { return };
    let released = methods(&descriptors(&last));
    check(Area::Grpc, &observe(&last, &released).await, &observe(&current, &released).await);
}

async fn observe(release: &Release, methods: &[MethodDescriptor]) -> Vec<Observation> {
    let command = release.command("etcd");
    let etcd = std::path::Path::new(command.get_program());
    let mut observations = Vec::new();
    for subject in ["member", "grpc-proxy"] {
        let member = Member::start(etcd, &[]);
        let proxy =
            (subject == "grpc-proxy").then(|| GrpcProxy::start(etcd, &[member.endpoint()], &[]));
        let endpoint = proxy.as_ref().map_or_else(|| member.endpoint(), GrpcProxy::endpoint);
        let mut lines = Vec::new();
        for method in methods {
            let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
            let status = tokio::time::timeout(TIMEOUT, status(&endpoint, &path)).await;
            lines.push(Line::fact(&path, status.as_deref().unwrap_or("no answer")));
        }
        observations.push(Observation::of_set(subject, lines));
    }
    observations
}

/// Sends an empty request, and returns the status code, or 0 once a response arrives.
async fn status(endpoint: &str, path: &str) -> String {
    let message: &'static [u8] = match path {
        // An empty `create_request`; a request without one gets no response.
        "/etcdserverpb.Watch/Watch" => b"\0\0\0\0\x02\x0a\0",
        // With the empty name it would wait for the leader of the election of that name.
        "/v3lockpb.Lock/Lock" => b"\0\0\0\0\x03\x0a\x01l",
        _ => b"\0\0\0\0\0",
    };
    let stream = tokio::net::TcpStream::connect(endpoint).await.unwrap();
    stream.set_nodelay(true).unwrap();
    let (client, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    let request = http::Request::post(format!("http://{endpoint}{path}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    let mut client = client.ready().await.unwrap();
    let (response, mut body) = client.send_request(request.body(()).unwrap(), false).unwrap();
    // A member may have refused the call already.
    let _ = body.send_data(Bytes::from_static(message), true);
    let (head, mut body) = response.await.unwrap().into_parts();
    let code =
        |fields: &http::HeaderMap| Some(fields.get("grpc-status")?.to_str().ok()?.to_owned());
    if let Some(code) = code(&head.headers) {
        return code;
    }
    if matches!(body.data().await, Some(Ok(_))) {
        return "0".to_owned();
    }
    body.trailers().await.unwrap().as_ref().and_then(code).unwrap_or_else(|| "none".to_owned())
}
