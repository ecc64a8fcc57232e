//! `/` on the client port: the console for a browser, and etcd's 404 for every other client.

use retcd_testkit::http::Request;
use retcd_testkit::{Member, server_binary};

const BROWSER: &str = "Accept: text/html,application/xhtml+xml,*/*;q=0.8\r\n";

#[track_caller]
fn assert_is_like_an_unknown_path(member: &Member, method: &str, headers: &str) {
    let send = |path| {
        let response = Request { headers, ..Request::new(method, path) }.send(&member.endpoint());
        let response = response.unwrap();
        let named = ["content-type", "location", "content-security-policy"];
        let named = named.map(|name| response.header(name).map(str::to_owned));
        (response.status, named, response.body)
    };
    let root = send("/");
    assert_eq!((root.0, &root), (404, &send("/unknown")), "{method} {headers}");
}

#[test]
fn only_a_browser_is_redirected() {
    let member = Member::start(&server_binary(), &[]);
    let request = Request { headers: BROWSER, ..Request::new("GET", "/") };
    let redirect = request.send(&member.endpoint()).unwrap();
    assert_eq!((redirect.status, redirect.header("location")), (302, Some("/console/")));
    for (method, headers) in [("GET", ""), ("GET", "Accept: */*\r\n"), ("POST", BROWSER)] {
        assert_is_like_an_unknown_path(&member, method, headers);
    }
}

#[test]
fn without_a_console_a_browser_is_not_redirected() {
    let member = Member::start(&server_binary(), &["--console=off"]);
    assert_is_like_an_unknown_path(&member, "GET", BROWSER);
}
