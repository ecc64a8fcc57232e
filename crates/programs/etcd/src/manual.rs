//! The man page of the server and `docs/reference/proxy-flags.md`. `UPDATE_DOCS=1 cargo test -p retcd-etcd` writes them.

use std::fmt::Write;

use retcd_api::ETCD_VERSION;
use retcd_config::help::by_category;
use retcd_testkit::{
    flag_table, generated_man_pages, generated_page, man_head, man_item, man_see_also, roff,
};

use crate::{gateway, grpc_proxy};

const SYNOPSIS: &str = "\
.SH SYNOPSIS
.B etcd
.RI [ flags ]
.br
.B etcd \\-\\-config\\-file
.I path
.br
.B etcd gateway start
.RI [ flags ]
.br
.B etcd grpc\\-proxy start
.RI [ flags ]
.SH DESCRIPTION
Runs a member of an etcd cluster until SIGTERM or SIGINT stops it. Without flags it is a cluster of one member on
localhost:2379, with its data in default.etcd in the working directory.
.PP
.B gateway
forwards TCP connections to members,
.B grpc\\-proxy
serves the gRPC API in front of them. Both have flags of their own, which \\-\\-help prints.
.PP
Each flag may also be given by an environment variable, ETCD_ and its name in capitals with underscores, but not by both.
With a configuration file all other flags and variables are ignored.
";

const END: &str = "\
.SH EXIT STATUS
.TP
.B 0
a signal stopped the member
.TP
.B 1
it could not start, or it failed; the last line of the log has the reason
.TP
.B 2
the command line is invalid
.SH FILES
.TP
.I member/wal
in the data directory: the log
.TP
.I member/snap/db
in the data directory: the database
";

fn page() -> String {
    let about = "a distributed, consistent key-value store";
    let mut page = man_head("etcd", &format!("etcd {ETCD_VERSION}"), about) + SYNOPSIS;
    page.push_str(".SH OPTIONS\n");
    for (category, flags) in by_category() {
        let _ = writeln!(page, ".SS {}", roff(category.title()));
        for flag in flags {
            let default = match flag.default {
                "" => String::new(),
                default => format!(" (default {default})"),
            };
            page.push_str(&man_item(
                &format!("--{}", flag.name),
                &format!("{}{default}", flag.help()),
            ));
        }
    }
    page + END + &man_see_also(&["etcdctl", "etcdutl"])
}

#[test]
fn the_man_page_is_up_to_date() {
    generated_man_pages("etcd", &[("etcd".to_owned(), page())]);
}

#[test]
fn the_proxy_flags_are_up_to_date() {
    let mut page = format!(
        "# Proxy flags\n\n\
         Flags of the gRPC proxy and the TCP gateway. [Proxies](../develop/proxies.md) explains when to use each.\n\n\
         ## etcd grpc-proxy start\n{}\n\
         ## etcd gateway start\n\n| option | meaning |\n|---|---|\n",
        flag_table(grpc_proxy::START.flags)
    );
    for line in gateway::START_USAGE.lines().map(str::trim).filter(|it| it.starts_with("--")) {
        let (flag, meaning) = line.split_once("  ").expect("each flag has a description");
        let _ = writeln!(page, "| `{flag}` | {} |", meaning.trim());
    }
    generated_page("reference/proxy-flags.md", &page);
}
