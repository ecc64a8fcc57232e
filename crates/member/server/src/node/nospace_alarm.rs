//! Raises the NOSPACE alarm when a write exceeds this member's quota.

use retcd_api::etcdserverpb as pb;

use super::proposer::Proposer;
use super::request::Request;

impl Proposer {
    /// Whether this member raises NOSPACE if a write of `charge` bytes exceeds its quota.
    ///
    /// A learner's quota must not stop the writes of the cluster. A joining member is not in its
    /// own member list until it has caught up. Beside etcd members the records alone must fill the
    /// quota, because etcd's file can be smaller than this member's.
    pub(crate) fn enforces_quota(&self, charge: u64) -> bool {
        let fills = |quota| self.reader.record_totals().1 + charge >= quota;
        self.reader.member(self.local.ids.member).is_some_and(|member| !member.is_learner)
            && (self.local.settings.quota_bytes.is_some_and(fills)
                || !self.reader.may_have_etcd_members())
    }

    /// Raises the NOSPACE alarm for this member. A failure is ignored: the write is refused anyway.
    pub(crate) async fn raise_no_space_alarm(&self) {
        let alarm = self.no_space_alarm();
        tracing::warn!(member_id = %format!("{:x}", self.local.ids.member), "the backend's quota is used up, raising the alarm");
        if let Ok(pending) = self.propose(Request::Alarm, &alarm, None) {
            let _ = pending.await;
        }
    }

    /// Raises the NOSPACE alarm without waiting. The commit loop calls this.
    pub(crate) fn raise_no_space_alarm_detached(&self) {
        if !self.reader.has_alarm(pb::AlarmType::Nospace) && self.enforces_quota(0) {
            let _ = self.propose_detached(Request::Alarm, &self.no_space_alarm(), None);
        }
    }

    fn no_space_alarm(&self) -> pb::AlarmRequest {
        pb::AlarmRequest {
            action: pb::alarm_request::AlarmAction::Activate.into(),
            member_id: self.local.ids.member,
            alarm: pb::AlarmType::Nospace.into(),
        }
    }
}
