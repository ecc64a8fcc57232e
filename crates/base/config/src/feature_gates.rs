//! Feature gates: switches for functions that are young, named as etcd names them.

use retcd_go_format::number;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Gate {
    AllAlpha,
    AllBeta,
    CompactHashCheck,
    FastLeaseKeepAlive,
    InitialCorruptCheck,
    LeaseCheckpoint,
    LeaseCheckpointPersist,
    /// Of etcd 3.8. It is always so here: a defragmentation stops no requests.
    NonBlockingDefrag,
    PriorityRequest,
    SetMemberLocalAddr,
    StopGrpcServiceOnDefrag,
    TxnModeWriteWithSharedBuffer,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    Alpha,
    Beta,
}

/// A row of [`GATES`].
#[derive(Debug)]
pub struct Row {
    pub gate: Gate,
    pub name: &'static str,
    pub default: bool,
    pub stage: Stage,
    /// The effect in retcd, for `--help` and docs/reference/feature-gates.md.
    pub help: &'static str,
}

#[rustfmt::skip]
/// In the order of [`Gate`]'s variants.
pub static GATES: &[Row] = &[
    row(Gate::AllAlpha, "AllAlpha", false, Stage::Alpha, "sets all alpha gates that are not set explicitly"),
    row(Gate::AllBeta, "AllBeta", false, Stage::Beta, "sets all beta gates that are not set explicitly"),
    row(Gate::CompactHashCheck, "CompactHashCheck", false, Stage::Alpha, "unless it is set to false, each member of a cluster without etcd compares its compaction hashes with the voters'. With true the leader also does, beside etcd too, and a voter that differs gets the CORRUPT alarm"),
    row(Gate::FastLeaseKeepAlive, "FastLeaseKeepAlive", true, Stage::Beta, "accepted and ignored"),
    row(Gate::InitialCorruptCheck, "InitialCorruptCheck", false, Stage::Alpha, "unless it is set to false, each member of a cluster without etcd compares its data with the voters' at its start, a large one while it serves. With true any member does so first, beside etcd too, and stops at any difference unless a majority agrees with it"),
    row(Gate::LeaseCheckpoint, "LeaseCheckpoint", false, Stage::Alpha, "the leader checkpoints the remaining TTL of long leases every 5 minutes, so that a leader change or restart does not reset it. Unless it is set to false, this is on in a cluster that neither has etcd members nor may return to etcd"),
    row(Gate::LeaseCheckpointPersist, "LeaseCheckpointPersist", false, Stage::Alpha, "no effect: checkpoints are always persisted. Requires LeaseCheckpoint"),
    row(Gate::NonBlockingDefrag, "NonBlockingDefrag", true, Stage::Beta, "accepted and ignored: defragmentation never blocks requests (an etcd 3.8 gate)"),
    row(Gate::PriorityRequest, "PriorityRequest", false, Stage::Alpha, "lease revocations are still accepted when the proposal queue rejects other requests under overload"),
    row(Gate::SetMemberLocalAddr, "SetMemberLocalAddr", false, Stage::Alpha, "peer connections use as their source the first IP address in --initial-advertise-peer-urls that is neither loopback nor unspecified"),
    row(Gate::StopGrpcServiceOnDefrag, "StopGRPCServiceOnDefrag", false, Stage::Alpha, "the gRPC health service reports NOT_SERVING during a requested defragmentation; requests are still served"),
    row(Gate::TxnModeWriteWithSharedBuffer, "TxnModeWriteWithSharedBuffer", true, Stage::Beta, "accepted and ignored: it tunes a buffer of etcd's bbolt backend"),
];

const fn row(
    gate: Gate,
    name: &'static str,
    default: bool,
    stage: Stage,
    help: &'static str,
) -> Row {
    Row { gate, name, default, stage, help }
}

impl Gate {
    pub fn find(name: &str) -> Option<Self> {
        GATES.iter().find(|row| row.name == name).map(|row| row.gate)
    }
}

impl Stage {
    /// As the metric `etcd_server_feature_enabled` prints it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Alpha => "ALPHA",
            Self::Beta => "BETA",
        }
    }
}

/// What is wrong with a list of gates. Texts are etcd's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("missing bool value for {0}")]
    MissingValue(String),
    #[error("invalid value of {0}={1}, err: not a bool")]
    Value(String, String),
    #[error(
        "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint"
    )]
    NeedsLeaseCheckpoint,
}

/// Which gates are on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FeatureGates {
    enabled: [bool; GATES.len()],
    /// Whether the list names the gate itself.
    is_named: [bool; GATES.len()],
}

impl Default for FeatureGates {
    fn default() -> Self {
        let enabled = std::array::from_fn(|index| GATES[index].default);
        Self { enabled, is_named: [false; GATES.len()] }
    }
}

impl FeatureGates {
    /// Reads `Name=bool,...`. `AllAlpha` and `AllBeta` set the gates of a stage that the list does not name. Names that are
    /// unknown here, such as those of a newer etcd, are returned.
    ///
    /// # Errors
    /// Not such a list, or gates that contradict each other.
    pub fn parse(text: &str) -> Result<(Self, Vec<String>), Error> {
        let (gates, unknown) = Self::read(text)?;
        if gates.is_enabled(Gate::LeaseCheckpointPersist)
            && !gates.is_enabled(Gate::LeaseCheckpoint)
        {
            return Err(Error::NeedsLeaseCheckpoint);
        }
        Ok((gates, unknown))
    }

    /// The same for a list whose gates may contradict each other.
    ///
    /// # Errors
    /// Not such a list.
    pub(super) fn read(text: &str) -> Result<(Self, Vec<String>), Error> {
        let pairs = text
            .split(',')
            .map(str::trim)
            .filter(|pair| !pair.is_empty())
            .map(parse_pair)
            .collect::<Result<Vec<_>, _>>()?;
        let (mut gates, mut unknown) = (Self::default(), Vec::new());
        for (all, stage) in [("AllAlpha", Stage::Alpha), ("AllBeta", Stage::Beta)] {
            if let Some((_, on)) = pairs.iter().rev().find(|(name, _)| *name == all) {
                gates.set_stage(stage, *on);
            }
        }
        for (name, on) in pairs {
            match Gate::find(name) {
                Some(gate) => {
                    (gates.enabled[gate as usize], gates.is_named[gate as usize]) = (on, true);
                }
                None => unknown.push(name.to_owned()),
            }
        }
        Ok((gates, unknown))
    }

    fn set_stage(&mut self, stage: Stage, on: bool) {
        for (row, enabled) in GATES.iter().zip(&mut self.enabled) {
            if row.stage == stage {
                *enabled = on;
            }
        }
    }

    pub fn is_enabled(&self, gate: Gate) -> bool {
        self.enabled[gate as usize]
    }

    /// Whether the gate is set to false by name. Some protections work among retcd members unless
    /// it is.
    pub fn is_switched_off(&self, gate: Gate) -> bool {
        self.is_named[gate as usize] && !self.is_enabled(gate)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&'static Row, bool)> {
        GATES.iter().zip(self.enabled)
    }
}

fn parse_pair(pair: &str) -> Result<(&str, bool), Error> {
    let (name, value) = pair.split_once('=').ok_or_else(|| Error::MissingValue(pair.to_owned()))?;
    let (name, value) = (name.trim(), value.trim());
    let wrong = |_| Error::Value(name.to_owned(), value.to_owned());
    Ok((name, number::parse_bool(value).map_err(wrong)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_stands_in_the_order_of_the_variants() {
        for (index, row) in GATES.iter().enumerate() {
            assert_eq!(row.gate as usize, index, "{}", row.name);
        }
    }

    #[test]
    fn beta_is_on_and_alpha_off_by_default() {
        let (gates, _) = FeatureGates::parse("").unwrap();
        assert_eq!(gates, FeatureGates::default());
        for (row, on) in gates.iter() {
            let is_group = matches!(row.gate, Gate::AllAlpha | Gate::AllBeta);
            assert_eq!(on, row.stage == Stage::Beta && !is_group, "{}", row.name);
        }
    }

    #[test]
    fn a_named_gate_wins_over_its_stage() {
        let (gates, _) = FeatureGates::parse("FastLeaseKeepAlive=true, AllBeta=false").unwrap();
        assert!(gates.is_enabled(Gate::FastLeaseKeepAlive));
        assert!(!gates.is_enabled(Gate::TxnModeWriteWithSharedBuffer));
    }

    #[test]
    fn gates_of_a_newer_etcd_are_passed_over() {
        let (gates, unknown) = FeatureGates::parse("New=true,AllBeta=false,Other=false").unwrap();
        assert!(!gates.is_enabled(Gate::FastLeaseKeepAlive));
        assert_eq!(unknown, ["New", "Other"]);
    }

    #[test]
    fn what_cannot_be_read_or_honoured() {
        let error = |text| FeatureGates::parse(text).unwrap_err().to_string();
        assert_eq!(error("AllBeta"), "missing bool value for AllBeta");
        assert!(error("AllBeta=maybe").starts_with("invalid value of AllBeta=maybe"));
        assert!(FeatureGates::parse("AllAlpha=true").is_ok());
        assert_eq!(error("LeaseCheckpointPersist=true"), Error::NeedsLeaseCheckpoint.to_string());
    }
}
