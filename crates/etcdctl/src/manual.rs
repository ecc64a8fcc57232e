//! `docs/reference/etcdctl.md` and the man pages. `UPDATE_DOCS=1 cargo test -p retcd-etcdctl` writes them.

use retcd_api::ETCD_VERSION;
use retcd_testkit::{Manual, generated_document, generated_man_pages};

use crate::commands::ROOT;

const EXIT_CODES: [(&str, &str); 10] = [
    ("0", "success"),
    ("1", "the request failed, or the command line is invalid"),
    ("2", "no connection, or a lease request failed"),
    ("3", "invalid standard input"),
    ("4", "unsupported flag value or output format"),
    ("5", "the server canceled a watch, or a snapshot could not be saved"),
    ("6", "`doctor` found warnings"),
    ("7", "`doctor` found a critical problem"),
    ("128", "invalid arguments"),
    ("other", "exit code of the command that `lock` has run"),
];

#[test]
fn the_manual_is_up_to_date() {
    let manual = Manual {
        root: &ROOT,
        version: ETCD_VERSION,
        variables: "ETCDCTL_",
        exit_codes: &EXIT_CODES,
    };
    let introduction = format!(
        "# etcdctl\n\n\
         The command line client. Commands, flags, environment, output and exit codes are those of etcd {ETCD_VERSION}'s \
         etcdctl.\n\n\
         This document is generated from the program's own definitions; `crates/etcdctl/src/manual.rs` says how.\n",
    );
    generated_document("reference/etcdctl.md", &manual.markdown(&introduction));
    generated_man_pages("etcdctl", &manual.man_pages());
}
