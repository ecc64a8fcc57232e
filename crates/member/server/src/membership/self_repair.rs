//! Self-repair: a member with damaged files is replaced by a new one on the same host.
//!
//! These are the steps while a member runs: the damaged one, the new one, or the old one with
//! repaired files. A host that joins with `--join` takes the same steps as the new one.
//! [`retcd_startup::replacement`] has those before the start.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use retcd_config::Config;
use retcd_replica::VacancyRequest;
use retcd_replica::replacement::{self, Reason, Refusal, Task};
use retcd_startup::replacement::{PAUSE, ReplacementHistory, ask_vacancy, forget, load, save};
use retcd_state_machine::Reader;
use retcd_state_machine::cluster::Vacancy;
use retcd_storage::data_dir::Layout;
use retcd_storage_thread::encryption::Encryption;

use crate::node::Node;
use crate::node::leader_requests::Unknown;

const WAITING_FOR_DATA: &str =
    "this member has joined, and waits until it has all data from the others";
const WAITING_FOR_VACANCY: &str = "this member waits as a learner: a voter is missing, and this member replaces it after --replace-after";

pub(crate) struct SelfRepair {
    config: Arc<Config>,
    node: Node,
    reader: Reader,
    /// What this member waits for before it has joined, or before it can be replaced.
    waiting: Mutex<Option<String>>,
    /// The replacements on this host before this start.
    pub(crate) history: ReplacementHistory,
}

impl SelfRepair {
    pub(crate) fn new(config: Arc<Config>, node: Node, reader: Reader) -> Self {
        let history = ReplacementHistory::load(&config.data_dir);
        SelfRepair { config, node, reader, waiting: Mutex::default(), history }
    }

    pub(crate) fn waiting(&self) -> Option<String> {
        self.waiting.lock().clone()
    }
}

/// Waits for a damage report, and then until the others can replace this member. Meanwhile the member serves its intact data.
pub(crate) async fn until_replaceable(repair: &SelfRepair) -> String {
    let node = &repair.node;
    let damage = node.failures.damage().reported().await;
    node.replica.raft().note_damage();
    if !node.failures.damage().is_enabled() {
        *repair.waiting.lock() = Some(
            "this member is not replaced, since --self-heal is off or it is a shadow".to_owned(),
        );
        return std::future::pending().await;
    }
    loop {
        match check_replaceable(repair).await {
            Ok(()) if node.failures.damage().leave_note(damage) => return damage.to_owned(),
            // If the note cannot be written, the member keeps serving.
            Ok(()) => {}
            Err(reason) => {
                *repair.waiting.lock() =
                    Some(format!("this member cannot be replaced yet: {reason}"));
            }
        }
        if let Some(to) = node.leadership.transferee(&node.replica.status()) {
            node.leadership.transfer_leader(to);
        }
        tokio::time::sleep(repair.config.election_timeout).await;
    }
}

async fn check_replaceable(repair: &SelfRepair) -> Result<(), String> {
    let SelfRepair { node, reader, config, .. } = repair;
    if ReplacementHistory::load(&config.data_dir).is_too_often() {
        return Err(Refusal::TooOften.to_string());
    }
    let members = reader.members();
    let others = members.iter().filter(|member| member.id != node.local.member_id());
    if !replacement::may_add_learner(node.status.kind(), others, config.learners_max()) {
        ask_leader(repair, VacancyRequest { newcomer: 0, chosen: None, wanted: None }).await;
        return Err(Reason::OtherLearner.to_string());
    }
    match node.leader_requests.redundancy().await {
        Ok(redundancy) => {
            redundancy.check_stop(node.local.member_id()).map_err(|it| it.to_string())?;
        }
        Err(Unknown::Unsupported) => {}
        Err(Unknown::NoAnswer) => return Err(Reason::NoMajority.to_string()),
    }
    // The replacement member must be able to reach a quorum from this host.
    if node.membership.others_have_quorum() { Ok(()) } else { Err(Reason::NoMajority.to_string()) }
}

async fn ask_leader(repair: &SelfRepair, request: VacancyRequest) -> Vacancy {
    let SelfRepair { node, config, .. } = repair;
    if node.status.is_leader() {
        return node.leader_requests.vacancy_for(request, config.joining.replace_after);
    }
    ask_vacancy(&node.membership.leader_client(), request, config.peer_timeout()).await
}

/// Finishes the plan, then keeps removing unstarted learners that have this member's peer URL.
pub(crate) async fn settle(repair: &SelfRepair, encryption: &Encryption) {
    finish(repair).await;
    let SelfRepair { node, reader, config, .. } = repair;
    encryption.is_repaired.store(true, Ordering::Relaxed);
    let stray = || replacement::stray_learner(node.local.member_id(), &reader.members());
    loop {
        tokio::time::sleep(config.election_timeout).await;
        if stray().is_some()
            && node.reads.read_barrier().await.is_ok()
            && let Some(removal) = stray()
        {
            let member_id = format!("{:x}", removal.node_id);
            if node.proposer.propose_change(removal).await.is_ok() {
                tracing::info!(
                    member_id,
                    "removed a learner with this member's peer URL that has never started"
                );
            }
        }
    }
}

/// Carries out the rest of the plan, if there is one: makes the new member a voter in the place of the old one, once it has caught up.
async fn finish(repair: &SelfRepair) {
    let SelfRepair { node, reader, config, .. } = repair;
    let layout = Layout::new(node.local.directories().through_handle(&config.data_dir), None);
    let Some(mut plan) = load(&layout) else { return };
    let own = node.local.member_id();
    // Even without a missing voter the leader takes three election timeouts to decide.
    let mut deadline = None;
    let set_waiting = |reason: Option<&str>| {
        if node.failures.damage().first_report().is_none() {
            *repair.waiting.lock() = reason.map(str::to_owned);
        }
    };
    set_waiting((own == plan.new).then_some(WAITING_FOR_DATA));
    loop {
        // The barrier makes the member list reflect all committed changes.
        if node.reads.read_barrier().await.is_ok() {
            let (members, removed) = (reader.members(), reader.removed_members());
            let mut task = plan.while_running(own, &members, &removed, config.learners_max());
            let mut is_overdue = false;
            if let Task::AskLeader(chosen) = task {
                let request = VacancyRequest { newcomer: own, chosen, wanted: None };
                task = plan.on_vacancy(ask_leader(repair, request).await);
                is_overdue = node.local.now()
                    > *deadline
                        .get_or_insert_with(|| node.local.now() + 4 * config.election_timeout);
            }
            set_waiting(is_overdue.then_some(WAITING_FOR_VACANCY));
            match task {
                Task::End => break,
                Task::Wait | Task::AskLeader(_) => {}
                Task::Save(next) => match save(&next, &layout) {
                    Ok(()) => {
                        plan = *next;
                        continue;
                    }
                    Err(error) => {
                        tracing::warn!(%error, "cannot continue the replacement of this member");
                    }
                },
                Task::Propose(change) => match node.proposer.propose_change(change).await {
                    Ok(_) => continue,
                    Err(error) => tracing::debug!(%error, "the membership has not changed yet"),
                },
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
    if let Err(error) = forget(&layout) {
        tracing::warn!(%error, "cannot remove the plan of a finished replacement");
    }
    if own == plan.new {
        tracing::info!("this member has caught up, with all data from the others");
    }
}
