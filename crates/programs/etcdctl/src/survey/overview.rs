//! The calls of `Inspection.Overview` at a single member.

use std::time::SystemTime;

use retcd_api::etcdserverpb::StatusResponse;
use retcd_api::retcdpb::{MemberOverview, OverviewRequest};
use retcd_client::{Client, Error};

use crate::failure::is_unimplemented;

/// A request for the latest values of these curves at one member.
pub(crate) fn request(curves: &[&str]) -> OverviewRequest {
    let request = OverviewRequest {
        curves: curves.iter().map(|name| (*name).to_owned()).collect(),
        ..Default::default()
    };
    for_one_member(request)
}

/// The request that each member is to get, so that their overviews can be combined.
pub(crate) fn for_one_member(mut request: OverviewRequest) -> OverviewRequest {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    request.time_ms = i64::try_from(now.as_millis()).unwrap_or(i64::MAX);
    (request.local, request.distributions, request.brief) = (true, true, false);
    request
}

/// The overview that the member at a client's endpoint reports. `None` for etcd.
pub(super) async fn reported(
    client: &Client,
    request: &OverviewRequest,
) -> Result<Option<MemberOverview>, Error> {
    match client.inspection().overview(request.clone()).await {
        Ok(response) => Ok(response.members.into_iter().next().map(|mut overview| {
            if let Some(status) = overview.state.as_mut().and_then(|state| state.status.as_mut()) {
                status.header = response.header;
            }
            overview
        })),
        Err(error) if is_unimplemented(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

/// The program and version of the member at a client's endpoint, such as "etcd 3.6.5". `None` if the member does not answer.
pub(crate) async fn release(client: &Client, status: &StatusResponse) -> Option<String> {
    let overview = reported(client, &request(&["keys"])).await.ok()?;
    Some(overview.map_or_else(|| etcd_release(status), |it| it.release))
}

pub(super) fn etcd_release(status: &StatusResponse) -> String {
    format!("etcd {}", status.version)
}

pub(super) fn status(overview: &MemberOverview) -> StatusResponse {
    overview.state.as_ref().and_then(|state| state.status.clone()).unwrap_or_default()
}
