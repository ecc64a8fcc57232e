//! Certificate policies: identifiers that an authority may demand of all certificates below it.
//!
//! Hardly anybody uses them in a cluster. They are checked because an authority that demands them is otherwise trusted
//! with more than it may sign. The algorithm is that of RFC 5280, 6.1, with the corrections of RFC 9618, for a verifier who
//! accepts any policy. So it does not matter how a policy was reached, only which are left.

use std::collections::BTreeMap;

use crate::certificates::Certificate;
use crate::certificates::certificate::small_number;
use crate::certificates::der::{Elements, INTEGER, OID, SEQUENCE};

type Policy = Vec<u8>;

/// 2.5.29.32.0
const ANY: &[u8] = &[0x55, 0x1d, 0x20, 0x00];

const REQUIRE_EXPLICIT: u8 = 0x80;
const INHIBIT_MAPPING: u8 = 0x81;

/// What a certificate says about policies.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct PolicyRules {
    policies: Vec<Policy>,
    /// A policy of the issuer and the one that stands for it from here on.
    mappings: Vec<(Policy, Policy)>,
    // After so many more certificates:
    /// one of the policies must be left,
    requires_policy: Option<u64>,
    /// mappings do not count,
    inhibits_mapping: Option<u64>,
    /// "any policy" does not count.
    inhibits_any: Option<u64>,
}

impl PolicyRules {
    pub(super) fn add_policies(&mut self, value: &[u8]) -> Option<()> {
        let mut policies = Elements(Elements(value).expect_tag(SEQUENCE)?);
        while !policies.is_at_end() {
            let policy = Elements(policies.expect_tag(SEQUENCE)?).large_oid()?.to_vec();
            if self.policies.contains(&policy) {
                return None;
            }
            self.policies.push(policy);
        }
        Some(())
    }

    pub(super) fn add_mappings(&mut self, value: &[u8]) -> Option<()> {
        let mut mappings = Elements(Elements(value).expect_tag(SEQUENCE)?);
        while !mappings.is_at_end() {
            let mut mapping = Elements(mappings.expect_tag(SEQUENCE)?);
            let issuers = mapping.expect_tag(OID)?.to_vec();
            self.mappings.push((issuers, mapping.expect_tag(OID)?.to_vec()));
        }
        Some(())
    }

    pub(super) fn add_constraints(&mut self, value: &[u8]) -> Option<()> {
        let mut parts = Elements(Elements(value).expect_tag(SEQUENCE)?);
        if let Some(number) = parts.optional(REQUIRE_EXPLICIT)? {
            self.requires_policy = Some(count(number)?);
        }
        if let Some(number) = parts.optional(INHIBIT_MAPPING)? {
            self.inhibits_mapping = Some(count(number)?);
        }
        Some(())
    }

    pub(super) fn inhibit_any(&mut self, value: &[u8]) -> Option<()> {
        self.inhibits_any = Some(count(Elements(value).expect_tag(INTEGER)?)?);
        Some(())
    }
}

/// A number of certificates. Go takes a negative one for no limit.
fn count(content: &[u8]) -> Option<u64> {
    if *content.first()? < 0x80 {
        return small_number(content);
    }
    let complement: Vec<u8> = content.iter().map(|byte| !byte).collect();
    small_number(&complement).map(|_| u64::MAX)
}

/// Whether a chain, which begins with the certificate in question and ends with a trusted one, has the policies that its
/// authorities demand.
pub(super) fn are_valid(chain: &[&Certificate]) -> bool {
    let Some((_, signed)) = chain.split_last() else { return true };
    let limit = signed.len() as u64 + 1;
    let (mut requires, mut mapping, mut any) = (limit, limit, limit);
    // Policies that are left, and for each those that may follow it.
    let mut left = BTreeMap::from([(ANY.to_vec(), vec![ANY.to_vec()])]);
    for (index, certificate) in signed.iter().enumerate().rev() {
        let rules = &certificate.extensions.policies;
        let is_last = index == 0;
        let is_self_issued = certificate.is_self_issued();
        left = following(&left, rules, any > 0 || (!is_last && is_self_issued));
        if is_last {
            break;
        }
        if !left.is_empty() && !apply_mappings(&mut left, rules, mapping > 0) {
            return false;
        }
        if !is_self_issued {
            for count in [&mut requires, &mut mapping, &mut any] {
                *count = count.saturating_sub(1);
            }
        }
        requires = requires.min(rules.requires_policy.unwrap_or(limit));
        mapping = mapping.min(rules.inhibits_mapping.unwrap_or(limit));
        any = any.min(rules.inhibits_any.unwrap_or(limit));
    }
    let own = signed.first().and_then(|own| own.extensions.policies.requires_policy);
    let is_required = requires <= 1 || own == Some(0);
    !is_required || !left.is_empty()
}

/// The policies of the next certificate that those before it permit.
fn following(
    left: &BTreeMap<Policy, Vec<Policy>>,
    rules: &PolicyRules,
    any_counts: bool,
) -> BTreeMap<Policy, Vec<Policy>> {
    let expected: Vec<&Policy> = left.values().flatten().collect();
    let is_expected = |policy: &Policy| left.contains_key(ANY) || expected.contains(&policy);
    let named = rules.policies.iter().filter(|policy| *policy != ANY && is_expected(policy));
    let mut next: Vec<Policy> = named.cloned().collect();
    if any_counts && rules.policies.iter().any(|policy| policy == ANY) {
        next.extend(expected.into_iter().cloned());
    }
    next.into_iter().map(|policy| (policy.clone(), vec![policy])).collect()
}

/// Returns false for a mapping that must not be.
fn apply_mappings(
    left: &mut BTreeMap<Policy, Vec<Policy>>,
    rules: &PolicyRules,
    counts: bool,
) -> bool {
    if !counts {
        left.retain(|policy, _| !rules.mappings.iter().any(|(issuers, _)| issuers == policy));
        return true;
    }
    if rules.mappings.iter().any(|(issuers, subjects)| issuers == ANY || subjects == ANY) {
        return false;
    }
    let mut mapped: BTreeMap<&Policy, Vec<Policy>> = BTreeMap::new();
    for (issuers, subjects) in &rules.mappings {
        mapped.entry(issuers).or_default().push(subjects.clone());
    }
    for (issuers, subjects) in mapped {
        if left.contains_key(issuers) || left.contains_key(ANY) {
            left.insert(issuers.clone(), subjects);
        }
    }
    true
}
