//! `docs/reference/etcdutl.md` and the man pages. `UPDATE_DOCS=1 cargo test -p retcd-etcdutl` writes them.

use retcd_api::ETCD_VERSION;
use retcd_testkit::{Manual, generated_man_pages, generated_page};

use crate::commands::ROOT;

#[test]
fn the_manual_is_up_to_date() {
    let manual = Manual {
        root: &ROOT,
        version: ETCD_VERSION,
        variables: "",
        exit_codes: &[
            ("0", "success"),
            ("1", "the command failed, a check did not pass, or the command line is invalid"),
            ("4", "unsupported output format"),
            ("128", "invalid arguments"),
        ],
    };
    let introduction = "# etcdutl\n\n\
        The offline administration tool. It works on data directories, snapshots and backups.\n\
        For a running cluster, use [etcdctl](etcdctl.md).\n";
    generated_page("reference/etcdutl.md", &manual.markdown(introduction, &[]));
    generated_man_pages("etcdutl", &manual.man_pages());
}
