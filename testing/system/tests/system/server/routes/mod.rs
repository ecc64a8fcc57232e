//! Tests generated from the [route table](retcd_routes): every row is called as every kind of
//! identity, and the result and the audit line are compared with the row.
//!
//! | file | content |
//! |---|---|
//! | `client_port.rs` | gRPC methods, gateway paths, and the other HTTP paths |
//! | `samples.rs` | requests for each gRPC method |
//! | `connection.rs` | calls of any method by its row |
//! | `peer_port.rs` | the peer routes, and the members that depend on them |
//! | `manual.rs` | the tables of the security model |

mod client_port;
mod connection;
mod manual;
mod peer_port;
mod samples;

use std::collections::BTreeSet;

use retcd_routes::Policy;
use serde_json::{Value, json};

/// Asserts that the lines of a method have, between them, exactly the fields of its row.
fn assert_audit_fields(lines: &[Value], method: &str, policy: Policy) {
    const COMMON: [&str; 8] =
        ["time", "user", "address", "method", "revision", "result", "error", "duration_us"];
    let lines = lines.iter().filter(|line| line["method"] == method);
    let fields = lines.flat_map(|line| line.as_object().unwrap());
    let fields =
        fields.filter(|(name, value)| !COMMON.contains(&name.as_str()) && **value != json!([]));
    let logged: BTreeSet<_> = fields.map(|(name, _)| name.as_str()).collect();
    assert_eq!(logged, policy.audit_fields.iter().copied().collect(), "{method}");
}
