//! Limits as texts, for `limit` and `top`.

use retcd_api::retcdpb::{Amounts, Limit, LimitUse};

use super::{printable, size};

pub(crate) const HEADER: [&str; 3] = ["LIMIT", "USED", "REFUSED"];

pub(crate) fn subject(limit: &Limit) -> String {
    match (limit.user.as_str(), &*limit.prefix) {
        ("", b"") => "all keys".to_owned(),
        ("", prefix) => format!("prefix {}", printable(prefix)),
        (user, _) => format!("user {}", printable(user.as_bytes())),
    }
}

/// The amounts that are limited, each after its use if that is given.
pub(crate) fn amounts(limit: &Limit, used: Option<Amounts>) -> String {
    let parts = |of: Amounts| {
        let count = |count: i64, unit| (count, count.to_string(), unit);
        let bytes = |bytes: i64, unit| (bytes, size(bytes), unit);
        [
            count(of.writes, " writes/s"),
            count(of.reads, " reads/s"),
            bytes(of.throughput, "/s"),
            count(of.watches, " watches"),
            count(of.keys, " keys"),
            bytes(of.bytes, ""),
        ]
    };
    let pairs =
        parts(limit.allowed.unwrap_or_default()).into_iter().zip(parts(used.unwrap_or_default()));
    let texts = pairs.filter(|((allowed, ..), _)| *allowed > 0).map(
        |((_, allowed, unit), (_, use_text, _))| {
            if used.is_some() {
                format!("{use_text} of {allowed}{unit}")
            } else {
                format!("{allowed}{unit}")
            }
        },
    );
    texts.collect::<Vec<_>>().join("; ")
}

pub(crate) fn rows(limits: &[LimitUse]) -> Vec<[String; HEADER.len()]> {
    let row = |report: &LimitUse| {
        let limit = report.limit.clone().unwrap_or_default();
        [
            subject(&limit),
            amounts(&limit, Some(report.used.unwrap_or_default())),
            format!("{} refused", report.refused),
        ]
    };
    limits.iter().map(row).collect()
}
