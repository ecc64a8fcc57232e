//! Members as the API lists them.

use retcd_api::etcdserverpb as pb;
use retcd_state_machine::cluster::Member;

pub(crate) fn to_api_list(members: Vec<Member>) -> Vec<pb::Member> {
    members.into_iter().map(to_api).collect()
}

/// A member for the inspection service, which shows a shadow's client URLs.
pub(crate) fn to_inspected(member: Member) -> pb::Member {
    retcd_health::shadow_name::decode(to_api(member))
}

pub(crate) fn to_api(member: Member) -> pb::Member {
    pb::Member {
        id: member.id,
        name: member.name,
        peer_ur_ls: member.peer_urls,
        client_ur_ls: member.client_urls,
        is_learner: member.is_learner,
    }
}
