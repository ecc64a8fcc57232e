//! The man pages. `UPDATE_DOCS=1 cargo test -p retcd-etcdutl` writes them.

use retcd_api::ETCD_VERSION;
use retcd_testkit::{Manual, generated_man_pages};

use crate::commands::ROOT;

#[test]
fn the_man_pages_are_up_to_date() {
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
    generated_man_pages("etcdutl", &manual.man_pages());
}
