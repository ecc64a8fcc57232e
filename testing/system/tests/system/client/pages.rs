//! Large ranges are read page by page.

use std::path::Path;

use retcd_api::error::RpcError;
use retcd_client::{Client, Compact, Delete, Get, Put, RangePages, Txn};

use crate::client::fixture::{client, member, test_each_server};

/// Writes `p/0` to `p/9` with the value "old", and a key after them.
async fn put_ten(client: &Client) {
    let puts = (0..10).fold(Txn::new(), |txn, i| txn.put(Put::new(format!("p/{i}"), "old")));
    client.txn(puts.put(Put::new("q", "old"))).await.unwrap();
}

/// Keys and values of the pages that are left, one list for each page.
async fn rest(pages: &mut RangePages) -> Vec<Vec<String>> {
    let mut rest = Vec::new();
    while let Some(page) = pages.next().await.unwrap() {
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        let shown = page.kvs.iter().map(|kv| format!("{}={}", text(&kv.key), text(&kv.value)));
        rest.push(shown.collect());
    }
    rest
}

test_each_server!(all_pages_show_the_revision_of_the_first);
async fn all_pages_show_the_revision_of_the_first(server: &Path) {
    let member = member(server);
    let client = client(&member);
    put_ten(&client).await;
    // The sort order would need the whole range, so it does not count.
    let mut pages = client.range_pages(Get::prefix("p/").limit(4).newest_first());
    assert_eq!(pages.revision(), 0, "nothing is read yet");
    assert_eq!(pages.next().await.unwrap().unwrap().kvs.len(), 4);
    let first = pages.revision();
    client.put(Put::new("p/5", "new")).await.unwrap();
    client.delete_range(Delete::key("p/6")).await.unwrap();
    let expected = [vec!["p/4=old", "p/5=old", "p/6=old", "p/7=old"], vec!["p/8=old", "p/9=old"]];
    assert_eq!(rest(&mut pages).await, expected);
    assert_eq!(pages.revision(), first);
    assert!(pages.next().await.unwrap().is_none(), "there is no page after the last");
}

test_each_server!(pages_at_the_newest_revisions_survive_a_compaction);
async fn pages_at_the_newest_revisions_survive_a_compaction(server: &Path) {
    let member = member(server);
    let client = client(&member).namespaced("space/");
    put_ten(&client).await;
    let mut pinned = client.range_pages(Get::all().limit(9));
    let mut newest = client.range_pages(Get::all().limit(9)).at_newest_revisions();
    pinned.next().await.unwrap().unwrap();
    newest.next().await.unwrap().unwrap();
    let put = client.put(Put::new("p/9", "new")).await.unwrap();
    client.compact(Compact::at(put.header.unwrap().revision)).await.unwrap();
    assert_eq!(pinned.next().await.unwrap_err().rpc(), Some(&RpcError::Compacted));
    assert_eq!(rest(&mut newest).await, [["p/9=new", "q=old"]]);
}
