//! Combines the overviews of members into that of their cluster.

use retcd_api::retcdpb::{
    Curve, Distribution, DistributionCurve, MemberOverview, OverviewRequest, OverviewResponse,
};

use crate::clients::merge_clients;
use crate::histogram::Buckets;
use crate::measures::{Counter, Latency, Measure, Total, rounded};
use crate::timeline::Timeline;

/// An older etcd counts its requests without measuring them. Percentiles of a smaller part of all requests would mislead.
const MEASURED_PART_MIN: f64 = 0.8;

/// The response to `request`, without its header. The members must have been asked with the same request and `distributions`: a
/// percentile of the cluster is that of all its requests, which the members' percentiles do not give.
pub fn combine(request: &OverviewRequest, mut members: Vec<MemberOverview>) -> OverviewResponse {
    let mut response =
        OverviewResponse { times: Timeline::of(request).times(), ..Default::default() };
    for (name, measure) in Measure::named(&request.curves) {
        // `None` stands for the latest value.
        let value = |point: Option<usize>| rounded(total(&members, &name, measure, point));
        let curve = Curve {
            values: (0..response.times.len()).map(Some).map(value).collect(),
            latest: value(None),
            name,
        };
        response.curves.push(curve);
    }
    if request.clients {
        response.clients =
            Some(merge_clients(members.iter().filter_map(|member| member.clients.as_ref())));
    }
    if !request.distributions {
        for member in &mut members {
            (member.distributions, member.clients) = (Vec::new(), None);
        }
    }
    if request.brief {
        members.iter_mut().flat_map(|member| &mut member.curves).for_each(|it| it.values.clear());
    }
    response.members = members;
    response
}

/// The latest value of the curve with this name, if it is known.
pub fn latest(curves: &[Curve], name: &str) -> Option<f64> {
    curves
        .iter()
        .find(|curve| curve.name == name)
        .map(|curve| curve.latest)
        .filter(|it| it.is_finite())
}

fn total(members: &[MemberOverview], name: &str, measure: Measure, point: Option<usize>) -> f64 {
    let curves =
        members.iter().flat_map(|member| &member.curves).filter(|curve| curve.name == name);
    let values =
        curves.filter_map(|curve| point.map_or(Some(&curve.latest), |at| curve.values.get(at)));
    let known = values.copied().filter(|value| !value.is_nan());
    match (measure, measure.total()) {
        (Measure::Percentile(latency, part), Total::Sum) => {
            let curves = members.iter().flat_map(|member| &member.distributions);
            let curves = curves.filter(|curve| curve.name == latency.name());
            let buckets = Buckets::of_rates(curves.filter_map(|curve| distribution(curve, point)));
            let requests = if latency == Latency::Write { Counter::Writes } else { Counter::Reads };
            let rate = total(members, requests.name(), Measure::Counter(requests), point);
            if buckets.count() < MEASURED_PART_MIN * rate {
                f64::NAN
            } else {
                buckets.quantile(part)
            }
        }
        (_, Total::Sum) => known.reduce(|sum, value| sum + value).unwrap_or(f64::NAN),
        (_, Total::Max) => known.fold(f64::NAN, f64::max),
    }
}

fn distribution(curve: &DistributionCurve, point: Option<usize>) -> Option<&Distribution> {
    point.map_or(curve.latest.as_ref(), |at| curve.values.get(at))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LoadHistory;
    use crate::history::tests::{request, totals};

    #[test]
    fn the_cluster_has_the_sum_of_the_rates_and_the_percentiles_of_all_requests() {
        let mut request = request(5, 1);
        // The members' clocks differ. The slow one serves 2 % of the requests, and the third one is down.
        let member = |start: f64, count: f64, latency: f64| {
            let (mut history, mut overview) = (LoadHistory::default(), MemberOverview::default());
            history.record(start, totals(0.0, latency));
            history.record(start + 5.0, totals(count, latency));
            history.report(&request, start + 6.0, None, &mut overview);
            overview
        };
        let members =
            vec![member(0.0, 980.0, 0.001), member(7000.0, 20.0, 0.1), MemberOverview::default()];
        let mut unmeasured = members.clone();
        unmeasured[0].distributions.clear();
        assert_eq!(latest(&combine(&request, unmeasured).curves, "write_p50_seconds"), None);

        (request.distributions, request.brief) = (false, true);
        let response = combine(&request, members);
        let names =
            ["writes", "puts", "keys", "write_p50_seconds", "write_p99_seconds", "log_p50_seconds"];
        let values = names.map(|name| latest(&response.curves, name).unwrap().to_string());
        assert_eq!(values, ["200", "196", "980", "0.001051", "0.105", "0.105"]);
        assert!(response.curves.iter().all(|curve| curve.values == [curve.latest]));
        assert!(response.members.iter().all(|member| member.distributions.is_empty()));
        assert!(response.members[0].curves.iter().all(|curve| curve.values.is_empty()));
    }
}
