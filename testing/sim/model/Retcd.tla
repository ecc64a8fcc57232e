------------------------------- MODULE Retcd -------------------------------
(***************************************************************************)
(* retcd's Raft, as an extension of etcd's model (`tla/etcdraft.tla` in    *)
(* the Go module go.etcd.io/raft/v3).                                      *)
(*                                                                         *)
(* Elections, votes, appends, conflicts and commits are etcd's actions,    *)
(* unchanged. Each numbered section is one difference, with the reason why *)
(* it is safe. Small.tla checks these reasons; Trace.tla checks that the   *)
(* program takes only these steps.                                         *)
(***************************************************************************)
EXTENDS etcdraft

VARIABLES
    outputs,        \* per member: what it is writing, oldest first
    appliedChange,  \* per member: the index of the entry that `config` is from
    agreed          \* all that was ever committed; no member reads it

ourVars == <<outputs, appliedChange, agreed>>

\* An action of etcd's model.
Etcd(action) == action /\ UNCHANGED ourVars

\* What a member writes, and what `durableState` holds. etcd's model keeps
\* only the length of the log there, which says nothing about a log that is
\* cut in memory and not yet on disk.
Image(i) == [term |-> currentTerm[i], vote |-> votedFor[i], log |-> log[i]]

NoMembers == [jointConfig |-> <<{}, {}>>, learners |-> {}]

ConfigAt(entries, k) ==
    IF k = 0 THEN NoMembers
    ELSE [jointConfig |-> <<entries[k].value.newconf, {}>>,
          learners    |-> entries[k].value.learners]

ChangesIn(entries, first, last) == {k \in first..last : entries[k].type = ConfigEntry}

\* Members 1 to n begin with one committed change for each of them, as those
\* of etcd do. The others join later, with empty disks.
Bootstrap(n) ==
    LET entry(k) == [term |-> 1, type |-> ConfigEntry,
                     value |-> [newconf |-> {j \in Server : j <= k}, learners |-> {}]]
        entries  == SubSeq([k \in 1..n |-> entry(k)], 1, n)
        each(first, later) == [i \in Server |-> IF i <= n THEN first ELSE later]
    IN  /\ InitMessageVars /\ InitCandidateVars /\ InitLeaderVars
        /\ currentTerm = each(1, 0)
        /\ state = each(Follower, Follower)
        /\ votedFor = each(Nil, Nil)
        /\ log = each(entries, <<>>)
        /\ commitIndex = each(n, 0)
        /\ config = each(ConfigAt(entries, n), NoMembers)
        /\ reconfigCount = 0
        /\ durableState = [i \in Server |-> Image(i)]
        /\ outputs = each(<<>>, <<>>)
        /\ appliedChange = each(n, 0)
        /\ agreed = entries

-----------------------------------------------------------------------------
(* 1. Writing takes time.                                                  *)
(*                                                                         *)
(* etcd's `Ready` writes the state and sends all messages in one step.     *)
(* Here a member takes an output, goes on working, and may take more       *)
(* outputs before the first is written. A message that waits in an output  *)
(* leaves when the state that it came from is on disk, as with `Ready`.    *)

\* A leader's messages promise nothing about its own log: its entries count
\* only once they are written (section 3; Ongaro's thesis, 10.2.1). But its
\* term must be on disk, or it could lead that term twice.
NeedsNoSync(m) ==
    m.mtype = AppendEntriesRequest /\ durableState[m.msource].term >= m.mterm

Take(i) ==
    LET waiting == {m \in DOMAIN pendingMessages : m.msource = i /\ ~NeedsNoSync(m)}
        taken   == [m \in waiting |-> pendingMessages[m]]
    IN  /\ outputs' = [outputs EXCEPT ![i] = Append(@, [image |-> Image(i), messages |-> taken])]
        /\ pendingMessages' = pendingMessages (-) taken
        /\ UNCHANGED <<messages, serverVars, candidateVars, leaderVars, logVars, configVars,
                       durableState, appliedChange, agreed>>

Written(i) ==
    /\ outputs[i] # <<>>
    /\ durableState' = [durableState EXCEPT ![i] = Head(outputs[i]).image]
    /\ messages' = messages (+) Head(outputs[i]).messages
    /\ outputs' = [outputs EXCEPT ![i] = Tail(@)]
    /\ UNCHANGED <<pendingMessages, serverVars, candidateVars, leaderVars, logVars, configVars,
                   appliedChange, agreed>>

\* All but the two bags of messages.
memberVars == <<serverVars, candidateVars, leaderVars, logVars, configVars, durableState, ourVars>>

\* `copies` of a message arrive: etcd's `DropMessage` or `DuplicateMessage`,
\* without a step of their own.
With(m, copies, bag) == IF copies = 0 THEN bag ELSE bag (+) (m :> copies)

SendWithoutSync(m, copies) ==
    /\ m \in DOMAIN pendingMessages /\ NeedsNoSync(m)
    /\ pendingMessages' = WithoutMessage(m, pendingMessages)
    /\ messages' = With(m, copies, messages)
    /\ UNCHANGED memberVars

-----------------------------------------------------------------------------
(* 2. A crash may tear a write, and loses the commit index.                *)
(*                                                                         *)
(* Instead of etcd's `Restart`. Nothing of an output has been promised     *)
(* before it is written, so any part of it may survive. The commit index   *)
(* is written without a sync, and the members are those of the database,   *)
(* which lags behind the log. Both are learnt again.                       *)

\* The disk between two images: entries are written in order, and replace
\* those they conflict with. A log of a later term raises the term. Writes may
\* reach the disk in another order; Log.tla shows that a start reads a prefix.
Torn(old, new) ==
    LET logs == {old.log} \cup
                {SubSeq(new.log, 1, n) :
                    n \in {k \in DOMAIN new.log : k > Len(old.log) \/ old.log[k].term # new.log[k].term}}
        withOld(entries) ==
            IF LastTerm(entries) > old.term
            THEN [term |-> LastTerm(entries), vote |-> Nil, log |-> entries]
            ELSE [old EXCEPT !.log = entries]
    IN  {withOld(entries) : entries \in logs} \cup {[new EXCEPT !.log = entries] : entries \in logs}

AfterCrash(i) ==
    LET image(k) == IF k = 0 THEN durableState[i] ELSE outputs[i][k].image
    IN  {image(k) : k \in 0..Len(outputs[i])}
            \cup UNION {Torn(image(k - 1), image(k)) : k \in DOMAIN outputs[i]}

\* A leader proposes a change only when the one before is committed, so all
\* but the last change in a log are. A member must know that after a crash,
\* too: members that are two changes apart may have disjoint majorities.
KnowsCommittedChanges(entries, commit) ==
    Cardinality(ChangesIn(entries, commit + 1, Len(entries))) <= 1

\* `image` is one of `AfterCrash(i)`.
Recover(i, image, commit, change) ==
    /\ commit <= commitIndex[i]
    /\ IsPrefix(SubSeq(log[i], 1, commit), image.log)
    /\ KnowsCommittedChanges(image.log, commit)
    /\ change \in {0} \cup ChangesIn(image.log, 1, commit)
    /\ durableState' = [durableState EXCEPT ![i] = image]
    /\ currentTerm' = [currentTerm EXCEPT ![i] = image.term]
    /\ votedFor' = [votedFor EXCEPT ![i] = image.vote]
    /\ log' = [log EXCEPT ![i] = image.log]
    /\ commitIndex' = [commitIndex EXCEPT ![i] = commit]
    /\ appliedChange' = [appliedChange EXCEPT ![i] = change]
    /\ config' = [config EXCEPT ![i] = ConfigAt(image.log, change)]
    /\ state' = [state EXCEPT ![i] = Follower]
    /\ outputs' = [outputs EXCEPT ![i] = <<>>]
    /\ pendingMessages' =
        [m \in {m \in DOMAIN pendingMessages : m.msource # i} |-> pendingMessages[m]]
    \* Votes and progress are reset before a member reads them again.
    /\ UNCHANGED <<messages, candidateVars, leaderVars, reconfigCount, agreed>>

-----------------------------------------------------------------------------
(* 3. A member sends no messages to itself.                                *)

\* A candidate counts its vote before it is written. Its requests wait for
\* that write, and a sole voter neither sends nor commits before it.
\* etcd's model never resets `pendingConfChangeIndex` of a deposed leader.
VoteForSelf(i) ==
    /\ state[i] = Candidate
    /\ votesGranted' = [votesGranted EXCEPT ![i] = @ \cup {i}]
    /\ pendingConfChangeIndex' = [pendingConfChangeIndex EXCEPT ![i] = 0]
    /\ UNCHANGED <<messageVars, serverVars, votesResponded, matchIndex, logVars, configVars,
                   durableState, ourVars>>

\* A leader counts for what is on its disk, like any other member. So a
\* majority of others may commit entries that it has not written yet.
ConfirmOwnLog(i, n) ==
    /\ state[i] = Leader
    /\ durableState[i].term = currentTerm[i] /\ n <= Len(durableState[i].log)
    /\ matchIndex' = [matchIndex EXCEPT ![i][i] = Max({@, n})]
    /\ UNCHANGED <<messageVars, serverVars, candidateVars, pendingConfChangeIndex, logVars,
                   configVars, durableState, ourVars>>

\* etcd's commit, noted in `agreed`.
Commit(i) ==
    /\ AdvanceCommitIndex(i)
    /\ agreed' = agreed \o SubSeq(log[i], Len(agreed) + 1, commitIndex'[i])
    /\ UNCHANGED <<outputs, appliedChange>>

-----------------------------------------------------------------------------
(* 4. There are more messages than the model has.                          *)
(*                                                                         *)
(* Pre-votes, leader transfers and the lease of a leader only decide when  *)
(* a member campaigns or ignores a request; the model allows both at any   *)
(* time. Refusals and responses to heartbeats promise nothing, and count   *)
(* as lost. Two effects are left.                                          *)

\* Any message may bring a later term. That only makes a member refuse more.
AdoptTerm(i, term) == Etcd(UpdateTerm(i, Nil, [mterm |-> term]))

\* The answer to a follower's read has a committed index of the leader's
\* term. It acts like an append without entries, also on a removed member.
SendReadIndex(i, j, index) ==
    /\ state[i] = Leader
    /\ index \in 1..commitIndex[i] /\ log[i][index].term = currentTerm[i]
    /\ Send([mtype |-> AppendEntriesRequest, msubtype |-> "app", msource |-> i, mdest |-> j,
             mterm |-> currentTerm[i], mprevLogIndex |-> index, mprevLogTerm |-> currentTerm[i],
             mentries |-> <<>>, mcommitIndex |-> index])
    /\ UNCHANGED <<messages, memberVars>>

-----------------------------------------------------------------------------
(* 5. Snapshots are installed, and may be newer than the leader's message. *)
(*                                                                         *)
(* As in etcd's model, a log keeps what was compacted, and a snapshot is   *)
(* an append of all entries up to its index.                               *)

IsSnapshot(m) ==
    m.mtype = AppendEntriesRequest /\ m.msubtype = "snapshot" /\ m.mprevLogIndex = 0

Replace(m, new, copies) ==
    /\ messages' = With(new, copies, WithoutMessage(m, messages))
    /\ UNCHANGED <<pendingMessages, memberVars>>

\* etcd's model ignores an append that begins at or below the receiver's
\* commit index, and so nearly every snapshot. Without its first n entries it
\* is an ordinary append, which the leader could have sent as well.
SkipStartOfSnapshot(m, n) ==
    /\ IsSnapshot(m) /\ n \in 1..Len(m.mentries) - 1
    /\ Replace(m, [m EXCEPT !.mprevLogIndex = n, !.mprevLogTerm = m.mentries[n].term,
                            !.mentries = SubSeq(@, n + 1, Len(@))], 1)

\* The database comes later, from the leader or from member k. The receiver
\* confirms its last entry to the leader, whose log must have had that: the
\* entry is of the leader's term, or it is committed and the leader's own.
AttachDatabase(m, k, n, copies) ==
    /\ IsSnapshot(m) /\ n \in Len(m.mentries)..commitIndex[k]
    /\ log[k][n].term <= m.mterm
    /\ k = m.msource \/ log[k][n].term = m.mterm
    /\ Replace(m, [m EXCEPT !.mentries = SubSeq(log[k], 1, n), !.mcommitIndex = n], copies)

-----------------------------------------------------------------------------
(* 6. Changes of members are applied one by one, and hold other steps up.  *)
(*                                                                         *)
(* etcd's model jumps to the last committed change. A member here may be   *)
(* at any committed one, but it does not campaign or propose a change then.*)
(* etcd's program has these two rules, too; its model does not.            *)

ApplyChange(i, k) ==
    /\ k \in ChangesIn(log[i], appliedChange[i] + 1, commitIndex[i])
    /\ config' = ApplyConfigUpdate(i, k)
    /\ appliedChange' = [appliedChange EXCEPT ![i] = k]
    /\ pendingConfChangeIndex' = [pendingConfChangeIndex EXCEPT ![i] = IF @ <= k THEN 0 ELSE @]
    /\ UNCHANGED <<messageVars, serverVars, candidateVars, matchIndex, logVars, reconfigCount,
                   durableState, outputs, agreed>>

Campaign(i) ==
    /\ ChangesIn(log[i], appliedChange[i] + 1, commitIndex[i]) = {}
    /\ Etcd(Timeout(i))

\* `proposal` is etcd's `AddNewServer`, `AddLearner` or `DeleteServer`.
ProposeChange(i, proposal) ==
    /\ ChangesIn(log[i], appliedChange[i] + 1, Len(log[i])) = {}
    /\ Etcd(proposal)

-----------------------------------------------------------------------------
(* Invariants.                                                             *)
(*                                                                         *)
(* Four are etcd's. The others replace those that do not hold here:        *)
(* - `CommittedIsDurableInv` wants committed entries on the leader's disk; *)
(*   see section 3.                                                        *)
(* - `QuorumLogInv` takes each member's own view of the members, which may *)
(*   be old; see section 6.                                                *)
(* - `LeaderCompletenessInv` and `MoreUpToDateCorrectInv` go by the term   *)
(*   of an entry, not by the term that committed it. A leader that was     *)
(*   deposed in between breaks them in any Raft (figure 8 of the paper).   *)

\* Also over time, and over crashes of all that knew it.
CommittedStaysInv == \A i \in Server : IsPrefix(Committed(i), agreed)

AgreedVoters == agreed[Max(ChangesIn(agreed, 1, Len(agreed)))].value.newconf

\* Whatever crashes, each majority has a disk with all that was committed.
AgreedIsDurableInv ==
    LET holders == {i \in AgreedVoters : \A image \in AfterCrash(i) : IsPrefix(agreed, image.log)}
    IN  \A quorum \in Quorum(AgreedVoters) : quorum \cap holders # {}

\* A leader lacks a committed entry only if it is of a later term than its own,
\* or is followed by one.
LeaderHasAgreedInv ==
    \A i \in CurrentLeaders : currentTerm[i] >= LastTerm(agreed) => IsPrefix(agreed, log[i])

Safety ==
    /\ LogInv /\ MoreThanOneLeaderInv /\ ElectionSafetyInv /\ LogMatchingInv
    /\ CommittedStaysInv /\ AgreedIsDurableInv /\ LeaderHasAgreedInv

=============================================================================
