use std::time::Duration;

use retcd_testkit::{Authority, BucketFaults, BucketServer, Relay, skip_without};
use tempfile::TempDir;

use super::*;

const OBJECT: &str = "abc/log/1";

fn environment(variables: &[(&str, &str)]) -> Environment {
    Environment::new(
        variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())),
    )
}

/// The variables for a server, and others, which override them.
fn with(server: &BucketServer, others: &[(&str, &str)]) -> Environment {
    let usual = server.environment();
    let mut all: Vec<(&str, &str)> =
        usual.iter().map(|(name, value)| (*name, &value[..])).collect();
    all.extend(others);
    environment(&all)
}

fn open(location: &str, server: &BucketServer) -> Store {
    Store::open_bucket(location, &with(server, &[])).unwrap()
}

/// Why a bucket cannot be opened.
fn refusal(location: &str, variables: &[(&str, &str)]) -> String {
    Store::open_bucket(location, &environment(variables)).unwrap_err().to_string()
}

/// A location, where its objects lie, and where version 0.2 has put them.
const PLACES: [(&str, &str, &str); 10] = [
    ("s3://bucket/etcd", "etcd", "etcd"),
    ("s3://bucket", "", ""),
    ("s3://bucket/~ops/a", "~ops/a", "%7Eops/a"),
    ("s3://bucket/%7Eops", "~ops", "%7Eops"),
    ("s3://bucket/für uns", "für uns", "f%C3%BCr uns"),
    ("s3://bucket/f%C3%BCr%20uns/", "für uns", "f%C3%BCr uns"),
    ("s3://bucket/100%", "100%", "100%25"),
    ("s3://bucket/a#1", "a#1", "a"),
    ("s3://bucket/a?b", "a?b", "a"),
    ("s3://bucket/a%23[1]", "a#[1]", "a%23%5B1%5D"),
];

#[tokio::test]
async fn what_was_written_is_found_again() {
    for (location, root, _) in PLACES {
        let server = BucketServer::start();
        open(location, &server).put(OBJECT, vec![1]).await.unwrap();
        let name = format!("{root}/{OBJECT}");
        assert_eq!(server.names(), [name.trim_start_matches('/')], "{location}");
        let store = open(location, &server);
        assert_eq!(store.top().await.unwrap(), ["abc"], "{location}");
        assert_eq!(store.list("abc/log").await.unwrap()[0].name, "1", "{location}");
        assert_eq!(store.get(OBJECT).await.unwrap().unwrap(), [1][..], "{location}");
        store.remove(OBJECT).await.unwrap();
        assert!(server.names().is_empty() && store.top().await.unwrap().is_empty(), "{location}");
    }
}

#[tokio::test]
async fn a_backup_of_an_earlier_version_is_continued_where_it_is() {
    for (location, _, earlier) in PLACES {
        let server = BucketServer::start();
        // Plain names were always used as they are.
        let earlier_store = Store::open_bucket("s3://bucket", &with(&server, &[])).unwrap();
        let path = Path::parse(format!("{earlier}/{OBJECT}").trim_start_matches('/')).unwrap();
        earlier_store.connection.objects().put(&path, vec![1].into()).await.unwrap();
        let store = open(location, &server);
        assert_eq!(store.top().await.unwrap(), ["abc"], "{location}");
        assert_eq!(store.get(OBJECT).await.unwrap().unwrap(), [1][..], "{location}");
        store.put("abc/log/2", vec![2]).await.unwrap();
        assert!(server.names().iter().all(|name| name.starts_with(earlier)), "{location}");
    }
}

#[tokio::test]
async fn directories_may_have_any_name() {
    let dir = TempDir::new().unwrap();
    for name in ["~ops", "a#1", "a?b", "100%", "a%20b", "für uns", "[a]"] {
        let path = dir.path().join(name).to_str().unwrap().to_owned();
        Store::open(&path, true).unwrap().put(OBJECT, vec![1]).await.unwrap();
        assert!(std::path::Path::new(&path).join(OBJECT).exists(), "{path}");
        let url = format!("file://{}", path.replace('%', "%25"));
        for location in [path, url] {
            let store = Store::open(&location, false).unwrap();
            assert_eq!(store.top().await.unwrap(), ["abc"], "{location}");
            assert_eq!(store.list("abc/log").await.unwrap()[0].name, "1", "{location}");
            assert_eq!(store.get(OBJECT).await.unwrap().unwrap(), [1][..], "{location}");
        }
    }
    // Version 0.2 has cut this URL.
    let earlier = dir.path().join("b").to_str().unwrap().to_owned();
    Store::open(&earlier, true).unwrap().put(OBJECT, vec![1]).await.unwrap();
    let store = Store::open(&format!("file://{earlier}#1"), false).unwrap();
    assert_eq!(store.top().await.unwrap(), ["abc"]);
}

#[tokio::test]
async fn lists_are_right_whatever_the_store_answers() {
    let server = BucketServer::start();
    let store = open("s3://bucket/etcd", &server);
    for name in 1..=7 {
        store.put(&format!("abc/log/{name}"), vec![0; name]).await.unwrap();
    }
    store.put("abc/log-of-others/9", vec![]).await.unwrap();
    let usual = BucketFaults::default;
    for faults in [
        usual(),
        BucketFaults { page: 3, ..usual() },
        BucketFaults { ignores_start_after: true, page: 2, ..usual() },
        BucketFaults { is_untidy: true, page: 2, ..usual() },
    ] {
        server.set_faults(faults.clone());
        for (after, expected) in [("", 1..8), ("3", 4..8), ("35", 4..8), ("7", 8..8)] {
            let found = store.list_after("abc/log", after).await.unwrap();
            let found: Vec<(String, u64)> =
                found.into_iter().map(|object| (object.name, object.bytes)).collect();
            let expected: Vec<_> = expected.map(|name| (name.to_string(), name)).collect();
            assert_eq!(found, expected, "after {after:?} with {faults:?}");
        }
        assert_eq!(store.top().await.unwrap(), ["abc"]);
    }
}

#[tokio::test]
async fn a_list_without_an_end_is_given_up() {
    let server = BucketServer::start();
    let store = open("s3://bucket/etcd", &server);
    store.put(OBJECT, vec![]).await.unwrap();
    let contents = "<Contents><Key>etcd/abc/log/1</Key><Size>0</Size>\
                    <LastModified>2026-01-01T00:00:00Z</LastModified></Contents>";
    let page = format!(
        "<ListBucketResult>{}<NextContinuationToken>x</NextContinuationToken></ListBucketResult>",
        contents.repeat(1000)
    );
    server.set_faults(BucketFaults { refusal: Some((200, page)), ..BucketFaults::default() });
    let error = store.list("abc/log").await.unwrap_err().to_string();
    assert_eq!(
        error,
        "cannot list s3://bucket/etcd/abc/log: it names the same objects again and again"
    );
}

#[tokio::test]
async fn errors_tell_what_the_server_said() {
    let mut server = BucketServer::start();
    let store = open("s3://bucket/etcd", &server);
    for (status, document, said) in [
        (
            403,
            "<?xml version=\"1.0\"?>\n<Error><Code>AccessDenied</Code><Message>Access Denied.</Message>\
             <Resource>/bucket</Resource></Error>",
            "403 Forbidden: AccessDenied: Access Denied.",
        ),
        (
            400,
            "{\"error\": {\"code\": 400, \"message\": \"no such thing\"}}",
            "400 Bad Request: no such thing",
        ),
        (404, "", "404 Not Found"),
        (401, "<html>\n  Who\n  are you?</html>", "401 Unauthorized: <html> Who are you?</html>"),
        (301, "", "the bucket is in another region: set AWS_REGION"),
    ] {
        let refusal = Some((status, document.to_owned()));
        server.set_faults(BucketFaults { refusal, ..BucketFaults::default() });
        let error = store.put(OBJECT, vec![1]).await.unwrap_err().to_string();
        assert_eq!(error, format!("cannot write s3://bucket/etcd/{OBJECT}: {said}"));
    }
    server.refuse();
    let variables = with(&server, &[]);
    let store = Store::open_bucket("s3://bucket/etcd", &variables).unwrap();
    let error = store.top().await.unwrap_err().to_string();
    let url = server.url();
    let said = format!(
        "cannot list s3://bucket/etcd/: {url} does not answer: Connection refused (os error 111)"
    );
    assert_eq!(error, said);
}

#[test]
fn missing_credentials_are_reported() {
    // What `object_store` says when it has asked the cloud for an identity.
    let source = "Error performing PUT http://169.254.169.254/latest/api/token in 1s - timed out";
    let error = object_store::Error::Generic { store: "S3", source: source.into() };
    assert!(cause(&error).starts_with("the environment has no credentials"), "{}", cause(&error));
}

#[tokio::test]
async fn empty_variables_count_as_missing() {
    let server = BucketServer::start();
    let others = [
        ("AWS_SESSION_TOKEN", ""),
        ("AWS_ENDPOINT_URL_S3", ""),
        ("AWS_ALLOW_HTTP", ""),
        ("AWS_PROFILE", ""),
        ("AWS_CA_BUNDLE", ""),
        ("HTTP_PROXY", ""),
    ];
    let store = Store::open_bucket("s3://bucket/etcd", &with(&server, &others)).unwrap();
    store.put(OBJECT, vec![1]).await.unwrap();
}

#[test]
fn a_wrong_environment_is_refused_with_the_name_to_set() {
    let keys = [("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "b")];
    for (location, variables, said) in [
        ("s3://bucket/a", &keys[..1], "AWS_SECRET_ACCESS_KEY is not set"),
        ("s3://bucket/a", &keys[1..], "AWS_ACCESS_KEY_ID is not set"),
        (
            "s3://bucket/a",
            &[keys[0], keys[1], ("AWS_ENDPOINT", "minio:9000")],
            "the endpoint minio:9000 needs http:// or https:// before it",
        ),
        (
            "s3://bucket/a",
            &[keys[0], keys[1], ("AWS_CA_BUNDLE", "/no/such/file")],
            "cannot read AWS_CA_BUNDLE /no/such/file: No such file or directory (os error 2)",
        ),
        (
            "az://bucket/a",
            &[("AZURE_STORAGE_KEY", "YQ==")],
            "AZURE_STORAGE_ACCOUNT_NAME is not set",
        ),
        ("ftp://host/a", &[], OTHER_KIND),
        ("s3://bucket/a//b", &[], "Path \"/a//b\" contained empty path segment"),
        ("https://host/a", &[], OTHER_KIND),
    ] {
        let expected = format!("{location:?} is not a valid backup location: {said}");
        assert_eq!(refusal(location, variables), expected);
    }
}

#[tokio::test]
async fn profiles_of_the_aws_command_line_have_keys() {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("credentials").to_str().unwrap().to_owned();
    let config = dir.path().join("config").to_str().unwrap().to_owned();
    let text = "[default]\naws_access_key_id = other\n\n[ops]\n# a comment = 1\n\
                aws_access_key_id = opsid\naws_secret_access_key=a=b\n[role]\nregion = x\n";
    std::fs::write(&file, text).unwrap();
    let server = BucketServer::start();
    std::fs::write(
        &config,
        format!("[profile ops]\nendpoint_url = {}\ns3 =\n  a = b\n", server.url()),
    )
    .unwrap();
    let files = [("AWS_SHARED_CREDENTIALS_FILE", &file[..]), ("AWS_CONFIG_FILE", &config[..])];
    let profile = |name| environment(&[("AWS_PROFILE", name), files[0], files[1]]);
    let store = Store::open_bucket("s3://bucket/etcd", &profile("ops")).unwrap();
    store.put(OBJECT, vec![1]).await.unwrap();
    assert_eq!(server.names().len(), 1);
    for name in ["role", "nobody"] {
        let error = Store::open_bucket("s3://bucket/etcd", &profile(name)).unwrap_err().to_string();
        let said =
            format!("there are no keys for AWS_PROFILE {name} in {file}: set AWS_ACCESS_KEY_ID");
        assert!(error.contains(&said), "{error}");
    }
}

#[tokio::test]
async fn azure_and_google_take_endpoints_without_tls() {
    let server = BucketServer::start();
    let connection = format!("AccountName=a;AccountKey=YQ==;BlobEndpoint={}/a", server.url());
    let endpoint = server.url();
    let account = [("AZURE_STORAGE_ACCOUNT", "a"), ("AZURE_STORAGE_KEY", "YQ==")];
    for (location, variables) in [
        ("az://container/etcd", vec![("AZURE_STORAGE_CONNECTION_STRING", &connection[..])]),
        (
            "az://container/etcd",
            vec![account[0], account[1], ("AZURE_STORAGE_ENDPOINT", &endpoint)],
        ),
        ("gs://bucket/etcd", vec![("GOOGLE_BEARER_TOKEN", "x"), ("GOOGLE_BASE_URL", &endpoint)]),
    ] {
        let before = server.requests().len();
        let store = Store::open_bucket(location, &environment(&variables)).unwrap();
        store.put(OBJECT, vec![1]).await.unwrap();
        assert!(server.requests().len() > before, "{location}");
        let headers = server.last_headers();
        assert!(headers.contains("content-md5: vavack0bpymqiq0mkchfqq==\n"), "{headers}");
        assert_eq!(headers.matches("authorization:").count(), 1, "{headers}");
    }
}

#[tokio::test]
async fn uploads_to_s3_have_a_checksum_unless_the_variable_of_aws_forbids_it() {
    let server = BucketServer::start();
    for (calculation, has_checksum) in [("", true), ("WHEN_REQUIRED", false)] {
        let variables = with(&server, &[("AWS_REQUEST_CHECKSUM_CALCULATION", calculation)]);
        let store = Store::open_bucket("s3://bucket/etcd", &variables).unwrap();
        store.put(OBJECT, vec![1]).await.unwrap();
        assert_eq!(server.last_headers().contains("x-amz-checksum-sha256:"), has_checksum);
    }
}

#[tokio::test]
async fn a_profile_is_read_again_after_a_refusal() {
    let (dir, server) = (TempDir::new().unwrap(), BucketServer::start());
    let file = dir.path().join("credentials").to_str().unwrap().to_owned();
    let issue = |key: &str| {
        let text = format!("[ops]\naws_access_key_id = {key}\naws_secret_access_key = s\n");
        std::fs::write(&file, text).unwrap();
    };
    issue("first");
    let url = server.url();
    let files = [("AWS_SHARED_CREDENTIALS_FILE", &file[..]), ("AWS_CONFIG_FILE", "/dev/null")];
    let variables = [("AWS_PROFILE", "ops"), ("AWS_ENDPOINT_URL", &url), files[0], files[1]];
    let store = Store::open_bucket("s3://bucket/etcd", &environment(&variables)).unwrap();
    store.put(OBJECT, vec![1]).await.unwrap();
    issue("second");
    server.set_faults(BucketFaults { expired_key: Some("first"), ..BucketFaults::default() });
    store.put(OBJECT, vec![2]).await.unwrap();
    assert!(server.last_headers().contains("credential=second/"));
}

#[tokio::test]
async fn proxies_are_used_by_the_usual_variables() {
    let proxy = BucketServer::start();
    let keys = [("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "b")];
    let endpoint = ("AWS_ENDPOINT_URL", "http://store.invalid:9000");
    let url = proxy.url();
    let host = url.trim_start_matches("http://");
    for variables in [
        vec![("HTTP_PROXY", &url[..])],
        vec![("HTTP_PROXY", ""), ("http_proxy", host), ("NO_PROXY", "")],
        vec![
            ("ALL_PROXY", &url[..]),
            ("HTTPS_PROXY", "http://127.0.0.1:1"),
            ("no_proxy", "other.invalid"),
        ],
    ] {
        let before = proxy.requests().len();
        let variables: Vec<_> = variables.into_iter().chain(keys).chain([endpoint]).collect();
        let store = Store::open_bucket("s3://bucket/etcd", &environment(&variables)).unwrap();
        store.put(OBJECT, vec![1]).await.unwrap();
        let request = proxy.requests()[before].clone();
        assert!(request.starts_with("PUT http://store.invalid:9000/bucket/etcd/"), "{request}");
    }
    // Loopback is never behind a proxy.
    let others = [("HTTP_PROXY", "http://127.0.0.1:1")];
    let store = Store::open_bucket("s3://bucket/etcd", &with(&proxy, &others)).unwrap();
    store.put(OBJECT, vec![1]).await.unwrap();
}

#[tokio::test]
#[ignore = "system tier: needs the system's CA certificates"]
async fn a_private_authority_is_trusted_if_it_is_named() {
    let authority = Authority::new();
    authority.sign("store", &["127.0.0.1"]);
    let server = BucketServer::start();
    let address = server.url().trim_start_matches("http://").to_owned();
    let relay = Relay::start_with(&address, Some(authority.acceptor("store", &[], false))).await;
    let url = format!("https://{}", relay.endpoint());
    let file = authority.file("ca.crt");
    let trusting = with(&server, &[("AWS_ENDPOINT_URL", &url), ("AWS_CA_BUNDLE", &file)]);
    let store = Store::open_bucket("s3://bucket/etcd", &trusting).unwrap();
    store.put(OBJECT, vec![1]).await.unwrap();

    let distrusting = with(&server, &[("AWS_ENDPOINT_URL", &url)]);
    let Ok(store) = Store::open_bucket("s3://bucket/etcd", &distrusting) else {
        return skip_without("the system's CA certificates");
    };
    let put = tokio::time::timeout(Duration::from_secs(60), store.put(OBJECT, vec![1])).await;
    let error = put.unwrap().unwrap_err().to_string();
    assert!(error.contains("invalid peer certificate"), "{error}");
}

#[test]
fn a_path_is_a_directory_and_a_url_says_its_kind() {
    assert_eq!(directory("/var/backups/etcd").unwrap().as_deref(), Some("/var/backups/etcd"));
    assert_eq!(directory("backups").unwrap().as_deref(), Some("backups"));
    assert_eq!(directory("file:///var/my%20backups").unwrap().as_deref(), Some("/var/my backups"));
    assert_eq!(directory("s3://bucket/etcd").unwrap(), None);
    assert!(directory("").is_err() && directory("file://host/path").is_err());
}
