//! Trace context: ids, W3C's `traceparent` and the sampling decision.

use std::cell::RefCell;

use http::HeaderMap;

pub(super) type TraceId = u128;
pub(super) type SpanId = u64;

const TRACEPARENT: &str = "traceparent";
const SAMPLED: u8 = 1;

/// The trace that a span belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Context {
    pub(super) trace: TraceId,
}

impl Context {
    /// The trace of a call and the client's span; `None` when the call is not sampled.
    pub(super) fn from_headers(
        headers: &HeaderMap,
        samples_per_million: u32,
    ) -> Option<(Self, Option<SpanId>)> {
        let parent = headers.get(TRACEPARENT).and_then(|value| value.to_str().ok());
        if let Some((trace, span, flags)) = parent.and_then(parse) {
            return (flags & SAMPLED != 0).then_some((Self { trace }, Some(span)));
        }
        if samples_per_million == 0 {
            return None;
        }
        let trace = u128::from(random_id()) << 64 | u128::from(random_id());
        is_sampled(trace, samples_per_million).then_some((Self { trace }, None))
    }
}

/// OpenTelemetry's ratio sampler: decides by the trace id alone, so that all members decide alike.
#[expect(clippy::cast_possible_truncation, reason = "the sampler uses the low half of the id")]
fn is_sampled(trace: TraceId, samples_per_million: u32) -> bool {
    let bound = (u128::from(samples_per_million) << 63) / 1_000_000;
    u128::from((trace as u64) >> 1) < bound
}

/// Parses trace id, span id and flags of `00-<32 hex>-<16 hex>-<2 hex>`. Later versions may append fields.
fn parse(text: &str) -> Option<(TraceId, SpanId, u8)> {
    let mut parts = text.split('-');
    let [version, trace, span, flags] = std::array::from_fn(|_| parts.next());
    let (version, trace, span, flags) = (version?, trace?, span?, flags?);
    let is_hex = |text: &str, digits: usize| {
        text.len() == digits && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    };
    let is_known = version == "00" && parts.next().is_none() || version != "00" && version != "ff";
    if !(is_hex(version, 2)
        && is_known
        && is_hex(trace, 32)
        && is_hex(span, 16)
        && is_hex(flags, 2))
    {
        return None;
    }
    let trace = u128::from_str_radix(trace, 16).ok().filter(|id| *id != 0)?;
    let span = u64::from_str_radix(span, 16).ok().filter(|id| *id != 0)?;
    Some((trace, span, u8::from_str_radix(flags, 16).ok()?))
}

/// A random ID other than 0, not for security.
pub(super) fn random_id() -> u64 {
    thread_local! {
        // The default seed comes from the clock, so members could share it.
        static IDS: RefCell<fastrand::Rng> = fastrand::Rng::with_seed(getrandom::u64().expect("the system has random numbers")).into();
    }
    IDS.with_borrow_mut(|ids| ids.u64(1..))
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn headers(parent: &'static str) -> HeaderMap {
        [(http::HeaderName::from_static(TRACEPARENT), HeaderValue::from_static(parent))]
            .into_iter()
            .collect()
    }

    #[test]
    fn the_client_decides_with_traceparent() {
        let sampled = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        let (context, parent) = Context::from_headers(&headers(sampled), 0).unwrap();
        assert_eq!(context.trace, 0x4bf9_2f35_77b3_4da6_a3ce_929d_0e0e_4736);
        assert_eq!(parent, Some(0x00f0_67aa_0ba9_02b7));
        let not = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-00";
        assert_eq!(Context::from_headers(&headers(not), 1_000_000), None);
    }

    #[test]
    fn an_invalid_traceparent_leaves_the_decision_to_the_rate() {
        for text in [
            "",
            "x",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01-more",
            "00-4BF92F3577B34DA6A3CE929D0E0E4736-00f067aa0ba902b7-01",
            "00-00000000000000000000000000000000-00f067aa0ba902b7-01",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-0000000000000000-01",
            "ff-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
        ] {
            assert_eq!(Context::from_headers(&headers(text), 0), None, "{text}");
            let (_, parent) = Context::from_headers(&headers(text), 1_000_000).unwrap();
            assert_eq!(parent, None, "{text}");
        }
        let later = "01-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01-more";
        assert!(Context::from_headers(&headers(later), 0).is_some());
    }

    #[test]
    fn the_rate_is_applied_to_the_trace_id() {
        let half = |trace| is_sampled(trace, 500_000);
        assert!(half(0) && half(u128::from(u64::MAX / 2)) && !half(u128::from(u64::MAX)));
        assert!(is_sampled(u128::MAX, 1_000_000) && !is_sampled(0, 0));
        assert!(!half(u128::MAX) && half(u128::MAX << 64), "only the low half counts");
    }

    #[test]
    fn ids_differ() {
        let ids: std::collections::BTreeSet<_> = (0..1000).map(|_| random_id()).collect();
        assert_eq!(ids.len(), 1000);
    }
}
