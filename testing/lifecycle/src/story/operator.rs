//! Operator stories: the fields of the `incident` step, and their generator.

use retcd_checkers::Rng;

use super::words::words;
use super::{Choice, Choices, KEYS, Pick, Step, Story, origin, pick};

/// In percent. Of two choices that exclude each other, the first one that is drawn stays.
const CHANCES: &[(Choice, u8)] = &[
    (Choice::TwoAndArbiter, 15),
    (Choice::FiveMembers, 25),
    (Choice::ThreeMembers, 100),
    (Choice::BeganOnEtcd36, 25),
    (Choice::BeganOnEtcd37, 45),
    (Choice::Mixed, 45),
    (Choice::Join, 45),
    (Choice::Grown, 40),
    (Choice::Observer, 50),
    (Choice::Learner, 35),
    (Choice::Mtls, 35),
    (Choice::Auth, 35),
    (Choice::EqualKeys, 20),
    (Choice::DifferentKeys, 20),
    (Choice::Compression, 100),
    (Choice::WalDir, 30),
    (Choice::SlowLinks, 15),
    (Choice::CorruptCheck, 30),
    (Choice::TruncatedLog, 30),
];

words! {
    /// A fault of an incident. Faults that need a working cluster come first.
    Trouble {
        /// The cluster has grown from a member that still has `--force-new-cluster`.
        LeftoverForce = "leftover-force",
        /// A removed member is cut off, and answers at the client URL of its successor.
        StaleMember = "stale-member",
        /// A CA file that a retcd member needs at its start is deleted.
        MissingFile = "missing-file",
        /// A member is added, but never started.
        UnstartedMember = "unstarted-member",
        /// One value changes in the database of an etcd member.
        ChangedValue = "changed-value",
        Nospace = "nospace",
        /// The CORRUPT alarm names a member whose data is intact.
        FalseAlarm = "false-alarm",
        /// Two followers cannot reach each other.
        CutLink = "cut-link",
        OverwrittenKey = "overwritten-key",
        /// The host loses its disk and bootstraps an empty cluster.
        OwnCluster = "own-cluster",
        /// The host restarts with `--force-new-cluster`, and is cut off until a plan stops it.
        ForcedCluster = "forced-cluster",
        DamagedFiles = "damaged-files",
        LostDisk = "lost-disk",
        /// A majority of the voters lose their disks. The chosen host is not among them.
        LostQuorum = "lost-quorum",
        /// The same, but the chosen host was down during the last writes.
        StaleSurvivor = "stale-survivor",
        Kill = "kill",
        Hang = "hang",
        Partition = "partition",
        Nothing = "nothing",
    }
}

impl Trouble {
    pub(crate) fn is_of_network(self) -> bool {
        use Trouble::{CutLink, ForcedCluster, Partition, StaleMember};
        matches!(self, CutLink | Partition | ForcedCluster | StaleMember)
    }

    pub(crate) fn ends_quorum(self) -> bool {
        matches!(self, Trouble::LostQuorum | Trouble::StaleSurvivor)
    }

    /// Whether the chosen host no longer has the cluster's data afterwards.
    pub(crate) fn destroys_data(self) -> bool {
        use Trouble::{ChangedValue, DamagedFiles, ForcedCluster, LostDisk, OwnCluster};
        matches!(self, ChangedValue | OwnCluster | ForcedCluster | DamagedFiles | LostDisk)
    }
}

words! {
    /// How the operator passes endpoints and credentials to `etcdctl`.
    Access {
        Flags = "flags",
        Variables = "variables",
    }
}

words! {
    /// The voters whose client URLs the operator passes to `etcdctl`.
    Endpoints {
        One = "one",
        All = "all",
    }
}

pub(super) fn draw_setup(rng: &mut Rng) -> Vec<Choice> {
    CHANCES.iter().filter(|(_, percent)| rng.chance(*percent)).map(|row| row.0).collect()
}

pub(super) fn generate(seed: u64, mut rng: Rng, setup: Choices) -> Story {
    let rng = &mut rng;
    // These apply to few setups, so they are drawn more often.
    let rare = [
        Trouble::ChangedValue,
        Trouble::ChangedValue,
        Trouble::OverwrittenKey,
        Trouble::MissingFile,
    ];
    let troubles = [Trouble::ALL, &rare].concat();
    let [fault, and] = loop {
        let second = if rng.chance(55) { pick(rng, &troubles) } else { Trouble::Nothing };
        let mut pair = [pick(rng, &troubles), second];
        pair.sort();
        if applies(pair, &setup) {
            break pair;
        }
    };
    let [host, other] =
        [(); 2].map(|()| if rng.chance(35) { Pick::Leader } else { Pick::Position(rng.index(6)) });
    let (access, endpoints) = (pick(rng, Access::ALL), pick(rng, Endpoints::ALL));
    let steps = vec![Step::Incident { fault, host, and, other, access, endpoints }];
    Story { seed, setup, steps }
}

/// Whether a cluster can have these faults. That no plan can fix them is no reason to avoid them.
fn applies(pair: [Trouble; 2], setup: &Choices) -> bool {
    let has = |choice| setup.contains(&choice);
    let has_etcd = origin(setup).is_etcd();
    let has_retcd = !has_etcd || has(Choice::Mixed);
    pair.iter().all(|trouble| match trouble {
        Trouble::Nothing => pair[0] != Trouble::Nothing,
        // retcd's checksums turn a changed value into damaged files.
        Trouble::ChangedValue => has_etcd,
        Trouble::OverwrittenKey => KEYS.iter().any(|it| has(*it)) && has_retcd,
        Trouble::MissingFile => has(Choice::Mtls) && has_retcd,
        Trouble::LostQuorum | Trouble::StaleSurvivor => !pair.iter().all(|it| it.ends_quorum()),
        Trouble::LeftoverForce | Trouble::UnstartedMember | Trouble::CutLink => pair[0] != pair[1],
        _ => true,
    })
}
