//! Members as the API lists them.

use retcd_api::etcdserverpb as pb;
use retcd_http_server::grpc::Metadata;
use retcd_net::in_process;
use retcd_state_machine::cluster::Member;

/// Only clients in this process get in-process client URLs; others would try to connect to them.
/// Embedded members still publish them, since a voter without client URLs counts as unstarted.
pub(crate) fn to_api_list(mut members: Vec<Member>, metadata: &Metadata) -> Vec<pb::Member> {
    if !metadata.origin.as_ref().is_some_and(|origin| origin.is_in_process) {
        for member in &mut members {
            member.client_urls.retain(|url| !url.starts_with(in_process::URL_PREFIX));
        }
    }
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
