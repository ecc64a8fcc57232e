//! Requests for each gRPC method, which succeed if the caller is permitted.
//!
//! All keys are under `app/`. Lease 1 has a key under `leased/`, and lease 2 has none.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use retcd_routes::Rpc;
use serde_json::{Value, json};

/// Every value and password contains this text.
pub(super) const SECRET: &str = "top-secret";

/// The parts of the state that differ from call to call.
#[derive(Default)]
pub(super) struct Context {
    /// The current revision, at which the leader's key of the election `app/e` was created.
    pub(super) revision: Value,
    pub(super) member: Value,
    pub(super) learner: Value,
    pub(super) unused_url: String,
}

pub(super) fn bytes(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

/// Each request has the name of an option of the method's row, or `""`.
pub(super) fn requests(rpc: Rpc, context: &Context) -> Vec<(&'static str, Value)> {
    let Context { revision, member, learner, unused_url } = context;
    let (key, prefix, end) = (bytes("app/k"), bytes("app/"), bytes("app0"));
    let put = json!({"key": key, "value": bytes(SECRET)});
    let range = json!({"key": prefix, "range_end": end});
    let leader = |lease| {
        let key = bytes("app/e/2");
        json!({"leader": {"name": bytes("app/e"), "key": key, "rev": revision, "lease": lease}})
    };
    let request = match rpc {
        Rpc::Put => {
            return vec![
                ("`prev_kv`", with(&put, "prev_kv", true)),
                ("`lease`", with(&put, "lease", 1)),
                ("", json!({"key": bytes("app/e/2"), "ignore_lease": true})),
                ("", put),
            ];
        }
        Rpc::Range | Rpc::RangeStream => {
            return vec![("", with(&range, "serializable", true)), ("", range)];
        }
        Rpc::DeleteRange => return vec![("`prev_kv`", with(&range, "prev_kv", true)), ("", range)],
        Rpc::Txn => return transactions(&put, &range),
        Rpc::LeaseTimeToLive => {
            return vec![("", json!({"ID": 1})), ("`keys`", json!({"ID": 1, "keys": true}))];
        }
        Rpc::Alarm => {
            let disarm = json!({"action": "DEACTIVATE", "alarm": "NOSPACE", "memberID": member});
            return vec![("", disarm), ("listing", json!({}))];
        }
        Rpc::Lock | Rpc::Campaign => {
            let lock = json!({"name": bytes("app/l"), "lease": 2});
            return vec![("`lease`", with(&lock, "lease", 1)), ("", lock)];
        }
        Rpc::Proclaim => return vec![("", leader(2)), ("`lease`", leader(1))],
        Rpc::Overview => return vec![("", json!({})), ("`clients`", json!({"clients": true}))],
        Rpc::Resign => leader(2),
        Rpc::Leader | Rpc::Observe => json!({"name": bytes("app/e")}),
        Rpc::Compact => json!({"revision": revision}),
        Rpc::Watch => json!({"create_request": range}),
        Rpc::LeaseGrant => json!({"TTL": 3600}),
        Rpc::LeaseRevoke | Rpc::LeaseKeepAlive => json!({"ID": 1}),
        Rpc::MemberAdd | Rpc::AddObserver => json!({"peerURLs": [unused_url], "isLearner": true}),
        Rpc::MemberRemove | Rpc::MemberPromote => json!({"ID": learner}),
        Rpc::MemberUpdate => json!({"ID": learner, "peerURLs": [unused_url]}),
        Rpc::MoveLeader | Rpc::TransferLeadership => json!({"targetID": member}),
        Rpc::Downgrade => json!({"action": "VALIDATE", "version": "3.6"}),
        Rpc::Authenticate | Rpc::UserGet => json!({"name": "reader", "password": SECRET}),
        Rpc::RoleGet => json!({"role": "reader"}),
        Rpc::UserAdd | Rpc::RoleAdd => json!({"name": "new", "password": SECRET}),
        Rpc::UserDelete | Rpc::UserChangePassword => json!({"name": "old", "password": SECRET}),
        Rpc::UserGrantRole => json!({"user": "old", "role": "reader"}),
        Rpc::UserRevokeRole | Rpc::RoleDelete => json!({"name": "old", "role": "old"}),
        Rpc::RoleGrantPermission => json!({"name": "old", "perm": range}),
        Rpc::RoleRevokePermission => json!({"role": "old", "key": key}),
        Rpc::Unlock | Rpc::History => json!({"key": key}),
        Rpc::Children | Rpc::Usage | Rpc::Locks | Rpc::Search | Rpc::Changes => {
            json!({"prefix": prefix})
        }
        Rpc::Decode => json!({"value": bytes(SECRET)}),
        Rpc::SetLimit => json!({"limit": {"user": "old", "allowed": {"writes": 5}}}),
        Rpc::LeaseLeases
        | Rpc::MemberList
        | Rpc::Status
        | Rpc::Defragment
        | Rpc::Hash
        | Rpc::HashKv
        | Rpc::Snapshot
        | Rpc::AuthEnable
        | Rpc::AuthDisable
        | Rpc::AuthStatus
        | Rpc::UserList
        | Rpc::RoleList
        | Rpc::HealthCheck
        | Rpc::HealthList
        | Rpc::HealthWatch
        | Rpc::Rules
        | Rpc::Kinds
        | Rpc::Migration
        | Rpc::Limits
        | Rpc::JoinToken
        | Rpc::Conditions
        | Rpc::ClusterHealth => json!({}),
    };
    vec![("", request)]
}

/// Every operation in the branch that is taken, in the other one, and in a nested transaction.
fn transactions(put: &Value, range: &Value) -> Vec<(&'static str, Value)> {
    let operations = [
        ("", json!({"request_range": range})),
        ("puts and deletes", json!({"request_put": put})),
        ("puts and deletes", json!({"request_delete_range": range})),
        ("`prev_kv`", json!({"request_put": with(put, "prev_kv", true)})),
        ("`prev_kv`", json!({"request_delete_range": with(range, "prev_kv", true)})),
        ("`lease`", json!({"request_put": with(put, "lease", 1)})),
    ];
    let long = json!({"success": vec![&operations[0].1; 60]});
    let mut requests = vec![("", json!({"compare": [range]})), ("", long)];
    for (option, op) in operations {
        let nested = json!({"success": [{"request_txn": {"success": [op]}}]});
        let places = [json!({"success": [op]}), json!({"failure": [op]}), nested];
        requests.extend(places.map(|request| (option, request)));
    }
    requests
}

fn with(request: &Value, field: &str, value: impl Into<Value>) -> Value {
    let mut request = request.clone();
    request[field] = value.into();
    request
}
