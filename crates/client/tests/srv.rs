//! Endpoints from SRV records.

use std::process::Command;

use retcd_client::{Error, srv_endpoints};

const SERVER_VARIABLE: &str = "RETCD_DNS_SERVER";

#[tokio::test]
async fn endpoints_come_from_both_services() {
    // The name server is a setting of the process, so the test runs in a child.
    if std::env::var_os(SERVER_VARIABLE).is_none() {
        let port = retcd_testkit::name_server(|name| match name {
            "_etcd-client-ssl._tcp.example.com" => vec![1],
            "_etcd-client._tcp.example.com" => vec![2],
            "_etcd-client-blue._tcp.example.com" => vec![3],
            _ => Vec::new(),
        });
        let mut child = Command::new(std::env::current_exe().unwrap());
        let output = child.env(SERVER_VARIABLE, format!("127.0.0.1:{port}")).output().unwrap();
        return assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    }
    let both = srv_endpoints("example.com", "").await.unwrap();
    assert_eq!(both, ["https://localhost:1", "http://localhost:2"]);
    assert_eq!(srv_endpoints("example.com", "blue").await.unwrap(), ["http://localhost:3"]);
    let missing = srv_endpoints("example.org", "").await;
    assert!(matches!(missing, Err(Error::BadEndpoint(text)) if text.ends_with("no such host")));
}
