//! `docs/reference/etcdctl.md` and the man pages. `UPDATE_DOCS=1 cargo test -p retcd-etcdctl` writes them.

use retcd_api::ETCD_VERSION;
use retcd_testkit::{Manual, generated_man_pages, generated_page};

use crate::commands::ROOT;

const EXIT_CODES: [(&str, &str); 11] = [
    ("0", "success"),
    ("1", "the request failed, or the command line is invalid"),
    ("2", "no connection, or a lease request failed"),
    ("3", "invalid standard input, or an invalid file for `kv import`"),
    ("4", "unsupported flag value or output format"),
    ("5", "the server canceled a watch, or a snapshot could not be saved"),
    ("6", "`doctor` or `status` found warnings"),
    ("7", "`doctor` or `status` found a critical problem"),
    ("8", "`--dry-run` of a `kv` command found changes"),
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
         etcdctl.\n\
         A command can be shortened to any prefix that no other etcd command shares.\n",
    );
    generated_page(
        "reference/etcdctl.md",
        &manual.markdown(&introduction, &["auth apply", "member token"]),
    );
    generated_man_pages("etcdctl", &manual.man_pages());
}
