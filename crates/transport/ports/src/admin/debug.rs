//! `/debug/vars`: the variables that etcd publishes through Go's `expvar`.

use serde_json::{Value, json};

/// The Raft state of this member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftVars {
    pub id: u64,
    pub term: u64,
    pub commit: u64,
    pub applied: u64,
    pub leader: Option<u64>,
    pub is_learner: bool,
}

impl RaftVars {
    fn state(&self) -> &'static str {
        match self.leader {
            Some(leader) if leader == self.id => "StateLeader",
            Some(_) => "StateFollower",
            None if self.is_learner => "StateFollower",
            None => "StateCandidate",
        }
    }

    fn to_json(&self) -> Value {
        json!({
            "id": format!("{:x}", self.id),
            "term": self.term,
            "commit": self.commit,
            "applied": self.applied,
            "lead": format!("{:x}", self.leader.unwrap_or_default()),
            "raftState": self.state(),
        })
    }
}

/// The JSON object of all variables. `memstats` has only the two fields of Go's that apply to any process.
pub(super) fn vars(raft: &RaftVars) -> String {
    let (resident, reserved, fd_limit) = retcd_telemetry::metrics::memory_and_files();
    let vars = json!({
        "cmdline": retcd_config::shown_arguments(),
        "file_descriptor_limit": fd_limit,
        "memstats": {"HeapInuse": resident, "Sys": reserved},
        "raft.status": raft.to_json(),
    });
    format!("{vars:#}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_vars_have_etcd_s_keys() {
        let raft = RaftVars {
            id: 0xab,
            term: 2,
            commit: 7,
            applied: 6,
            leader: Some(0xab),
            is_learner: false,
        };
        let vars: Value = serde_json::from_str(&vars(&raft)).unwrap();
        let keys: Vec<_> = vars.as_object().unwrap().keys().collect();
        assert_eq!(keys, ["cmdline", "file_descriptor_limit", "memstats", "raft.status"]);
        assert_eq!(vars["raft.status"]["id"], "ab");
        assert_eq!(vars["raft.status"]["raftState"], "StateLeader");
        assert!(vars["memstats"]["HeapInuse"].as_u64().unwrap() > 100_000);
        assert!(vars["file_descriptor_limit"].as_u64().unwrap() > 2);
        let follower = RaftVars { leader: Some(1), ..raft };
        assert_eq!(follower.state(), "StateFollower");
    }
}
