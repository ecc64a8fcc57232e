//! Injected bugs, built into the code that ships and switched on by tests only.
//!
//! Each shows that a test would find such a bug. The simulation switches one on for its thread. A process test names one in the
//! variable `RETCD_MUTANT` of a server.
//!
//! They need both the feature `switch`, which only tests enable, and debug assertions. In any other
//! build [`is_on`] is a constant `false`. The feature alone would not do: `cargo test --release`
//! writes its programs to the same paths as `cargo build --release`.

macro_rules! mutants {
    ($($(#[$mistake:meta])+ $name:ident,)+) => {
        /// A mistake that a server or a client could make, or that one has made.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Mutant {
            $($(#[$mistake])+ $name,)+
        }

        impl Mutant {
            pub const ALL: &[Mutant] = &[$(Mutant::$name),+];
        }
    };
}

mutants! {
    // Order and durability.
    /// Writes count as durable before they are synced.
    AcknowledgeBeforeSync,
    /// An overlapping write counts as durable before the earlier writes are.
    AcknowledgeOutOfOrder,
    /// Votes and acknowledgements to other members leave before the sync that they promise.
    PromiseBeforeSync,
    /// Votes are not written to the log.
    ForgetVotes,
    /// A leader commits what only its own disk has.
    CommitAlone,
    /// A leader that was deposed still revokes the leases that have ended by its clock.
    DeposedLeaderRevokes,
    /// A leader accepts what was forwarded to it in an earlier term, though it may have been proposed again.
    AcceptLateProposals,
    /// A proposal is made again though a received database may have it.
    RepeatInstalled,

    // Reads.
    /// Linearizable reads do not wait for a read index.
    ReadWithoutIndex,
    /// A read does not wait until its index is applied.
    ReadBeforeApply,
    /// A read takes the index that an earlier request got.
    TakeOldReadIndex,
    /// A read joins a round whose index was requested before.
    JoinRunningRound,
    /// A leader answers reads without asking the others, as long as it knows of no other leader.
    TrustLeaderLease,
    /// A follower's request confirms the leader though the two are no quorum.
    ConfirmByAnyFollower,
    /// A sole voter serves reads without a read index, though a learner may have applied more.
    SoleVoterSkipsReadIndex,
    /// A retry discards the response to the earlier request for a read index.
    DiscardLateReadIndex,

    // Distance and slow applies.
    /// The pauses between early elections do not depend on the round-trip time.
    FixedElectionPauses,
    /// The commit loop takes no turn, and so writes no vote, while entries are applied.
    ElectionsWaitForApply,
    /// A change of the leader is published only with Raft's next output, which waits for the disk.
    LeaderChangeWaitsForDisk,
    /// A leader whose disk hangs or is full keeps the leadership.
    LeadWithoutDisk,
    /// A lease is renewed only once all committed entries are applied.
    RenewalsWaitForApply,
    /// A lease is renewed although a committed entry that is not applied yet revokes it.
    RenewDespiteRevocation,
    /// Members, alarms and users are read under the lock of the store.
    MetadataWaitsForStore,
    /// A keep-alive stream renews one lease at a time.
    RenewOneAtATime,
    /// Followers treat an etcd leader as one that confirms its leadership for each renewal.
    TrustEtcdLeader,

    // Disk and start.
    /// The database gets entries that were applied while the log's disk was still writing them.
    DatabaseAheadOfLog,
    /// A Raft snapshot is labelled with an index that the database does not have yet.
    SnapshotAheadOfDatabase,
    /// A member that lags gets a database that is newer than the index in its message.
    DatabaseAheadOfSnapshot,
    /// The log is cut behind a snapshot that it does not confirm, and the next start takes no other proof for it.
    CutUnconfirmed,
    /// The applied index is written ahead of its data.
    IndexAheadOfData,
    /// The applied index is written behind its data.
    IndexBehindData,
    /// The database has new members, but not Raft's view of them.
    MembersWithoutRaft,
    /// A torn record of the log is taken for good.
    TakeTornRecord,
    /// The name of a new log segment is not synced.
    ForgetSegmentName,
    /// Entries are written plain though the member has a key.
    LogWithoutKey,
    /// What the keys below a limited prefix take is not counted at a start.
    ForgetLimitUse,

    // Replacement of damaged members.
    /// A damaged member leaves the cluster before the new one is added.
    LeaveBeforeJoining,
    /// Files are set aside before the cluster has accepted the new member.
    GiveUpFilesEarly,
    /// A log that was lost is begun again under the same id.
    BeginLostLogAgain,
    /// A member that others have removed adds itself.
    JoinThoughRemoved,
    /// The new member is a voter while the old one still counts.
    PromoteBeforeRemoval,
    /// Damage that was noted once counts though the files were repaired.
    TrustOldNote,
    /// A member is replaced as often as its files are damaged.
    ReplaceWithoutLimit,

    // Observers.
    /// A follower relays entries that are not committed.
    RelayUncommitted,
    /// An observer whose source has refused does not return to the leader.
    KeepRefusingSource,

    // Arbiters.
    /// An arbiter votes for a candidate that lacks entries.
    ArbiterVotesForAny,
    /// An arbiter that leads sends its database to a member that lags.
    ArbiterSendsDatabase,
    /// An arbiter does not give the entries that only its disk still has.
    ArbiterKeepsEntries,
    /// An arbiter that leads answers for leases, of which it knows nothing.
    ArbiterRenewsLeases,

    // Newcomers.
    /// A machine founds a cluster though one of the others has not answered.
    FoundWithoutAllAnswers,
    /// Hosts bootstrap a cluster though members of an existing one call them.
    IgnoreSignsOfCluster,
    /// A host that is pinned to a cluster bootstraps or joins another one.
    IgnorePin,
    /// A host whose addresses lead to two clusters joins one of them.
    JoinAnyCluster,
    /// A member counts as a copy of the data as soon as it answers.
    CountConnections,
    /// A newcomer becomes a voter while its former member still counts.
    JoinBesideFormer,
    /// A member gives its place to a newcomer as soon as it is missed.
    ReplaceAtOnce,
    /// A member gives its place to a newcomer though an operator has just changed the voters.
    ReplaceAgainstOperator,
    /// The leadership goes to the preferred member as soon as that answers.
    PreferAtOnce,

    // State.
    /// Compaction tells the versions of one revision not apart: a key that was put and deleted in one transaction comes
    /// back.
    CompactByMainRevision,
    /// After a start, leases have no keys.
    LeaseForgetsKeys,
    /// A lease is revoked only where its clock runs.
    RevokeByOwnClock,
    /// After a start, users have lost roles.
    ForgetRoleOfUser,
    /// The leader's clock is ahead when it looks for expired leases.
    ExpireEarly,
    /// The remaining time of a lease that was stored before a renewal counts after it.
    CheckpointOutlivesRenewal,
    /// Leases are renewed by a member that may not lead any more.
    RenewWithoutIndex,

    // Locks and elections.
    /// A cancelled call deletes its key though the client has repeated the call, and may hold the lock with that key.
    RemoveKeyOfRepeatedCall,
    /// A member that stood still reports a lock as acquired without asking the others whether the key still exists.
    WinWithoutReadIndex,
    /// A transaction that compares is answered from the state of one member, which may lag.
    CompareLocally,

    // Watches.
    /// A watcher whose next events were compacted continues after them, without an error.
    WatchSkipsCompaction,
    /// Progress is reported to watchers that still have to get events.
    ProgressAheadOfEvents,
    /// A watcher that reconnects begins one revision too late.
    ResumeTooLate,
    /// A watcher that reconnects begins one revision too early, and accepts all events as new.
    ResumeTooEarly,

    // The backup. They come last: see `Mutant::is_of_backup`.
    /// A restore takes a fork of an older state for the continuation of its parent.
    ForkHidesParent,
    /// `--to-time` trusts the times at which a member applied the entries, also late.
    TrustApplyTimes,
    /// Times are recorded by the writer's own clock, whatever the other members' clocks show.
    TrustOwnClock,
    /// Log files are joined without a check of their content.
    JoinUnchecked,
    /// Old copies are removed without a check of the copy that replaces them.
    ExpireUnchecked,
    /// A member without a key looks for encrypted files only under its own cluster ID.
    EncryptionByClusterId,
    /// A maximum age of 0 expires all but the newest copy.
    ZeroAgeExpiresAll,
    /// A replay skips the compactions.
    ReplayWithoutCompaction,
    /// One object that cannot be read fails every restore.
    ObjectFailsAll,
    /// Upkeep runs only after a successful upload.
    UpkeepWaitsForUpload,
    /// The head has no new name in a store that refuses to overwrite.
    OverwriteHead,
    /// The planner does not list again when retention has removed an object.
    ListOnce,
}

impl Mutant {
    /// Whether the backup's simulation must find it, instead of the cluster's.
    pub fn is_of_backup(self) -> bool {
        self as usize >= Mutant::ForkHidesParent as usize
    }
}

/// Whether this build contains the injected bugs.
pub const ARE_BUILT_IN: bool = cfg!(all(feature = "switch", debug_assertions));

thread_local! {
    static ACTIVE: std::cell::Cell<Option<Mutant>> = std::cell::Cell::new(from_environment());
}

fn from_environment() -> Option<Mutant> {
    let name = ARE_BUILT_IN.then(|| std::env::var("RETCD_MUTANT"))?.ok()?;
    Mutant::ALL.iter().copied().find(|mutant| format!("{mutant:?}") == name)
}

/// Whether a bug is switched on for this thread.
#[inline]
pub fn is_on(mutant: Mutant) -> bool {
    ARE_BUILT_IN && ACTIVE.get() == Some(mutant)
}

/// Whether to check invariants: in debug builds, unless a bug is injected, which the simulation's own checks must find.
#[inline]
pub fn checks_invariants() -> bool {
    cfg!(debug_assertions) && !(ARE_BUILT_IN && ACTIVE.get().is_some())
}

/// Switches a bug on for this thread, or all off. It has no effect unless [`ARE_BUILT_IN`].
pub fn switch(mutant: Option<Mutant>) {
    ACTIVE.set(mutant);
}

#[cfg(all(test, feature = "switch"))]
mod tests {
    use super::*;

    /// CI also runs this test with `--release`.
    #[test]
    fn bugs_can_be_switched_on_only_in_a_debug_build() {
        for &mutant in Mutant::ALL {
            switch(Some(mutant));
            assert_eq!(is_on(mutant), cfg!(debug_assertions), "{mutant:?}");
        }
    }
}
