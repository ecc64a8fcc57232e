------------------------------- MODULE Small -------------------------------
(***************************************************************************)
(* Retcd.tla with bounds, so that TLC can visit all of its states. The     *)
(* files Small*.cfg choose the bounds.                                     *)
(*                                                                         *)
(* A message stays in the network, to be received never, once or often. So *)
(* sending one takes no possibility away, and members send all that they   *)
(* can at once. That, and what the program does without delay, is `Urgent`:*)
(* it happens in one order, before anything else.                          *)
(***************************************************************************)
EXTENDS Retcd

CONSTANTS
    Voters,      \* members 1 to Voters begin
    First,       \* these may campaign in term 2
    Second,      \* and these in term 3
    Slow,        \* these write slowly, and may crash; the others write at once
    Outputs,     \* so many of their outputs may wait for the disk
    Lagging,     \* these also get snapshots
    Reading,     \* these also get heartbeats and read indexes
    NewVoters, NewLearners, Removed,  \* whom leaders may propose as such
    Values,           \* so many entries of clients in each term
    Changes, Crashes  \* so many in all

\* How many of Changes and Crashes are left.
VARIABLE left

Spend(what) == left[what] > 0 /\ left' = [left EXCEPT ![what] = @ - 1]

-----------------------------------------------------------------------------
(* The network, instead of etcd's `Send`, `Reply` and `Discard`.           *)

Made(i) ==
    DOMAIN messages \cup DOMAIN pendingMessages
        \cup UNION {DOMAIN outputs[i][k].messages : k \in DOMAIN outputs[i]}

IsPromise(m) ==
    IF m.mtype = RequestVoteResponse THEN m.mvoteGranted ELSE m.mmatchIndex > Voters

SmallDiscard(m) == UNCHANGED messages
SmallReply(response, request) ==
    LET plain == IF response.mtype = AppendEntriesResponse
                 THEN [response EXCEPT !.msubtype = "app"] ELSE response
    IN  /\ UNCHANGED messages
        /\ IF IsPromise(plain) /\ plain \notin Made(plain.msource)
           THEN SendDirect(plain) ELSE UNCHANGED pendingMessages

-----------------------------------------------------------------------------

Peers(i) == (GetConfig(i) \cup GetLearners(i)) \ {i}

Sent(i, type) == {m \in Made(i) : m.msource = i /\ m.mterm = currentTerm[i] /\ m.mtype = type}

Unasked(i) == Peers(i) \ {m.mdest : m \in Sent(i, RequestVoteRequest)}

\* Appends up to the end of the log, as <<receiver, index before the entries>>.
Unsent(i) ==
    LET isCurrent(m) == /\ m.msubtype = "app" /\ m.mcommitIndex = commitIndex[i]
                        /\ m.mprevLogIndex + Len(m.mentries) = Len(log[i])
        from(j) == IF j <= Voters THEN Voters..Len(log[i]) - 1 ELSE {0} \cup Voters..Len(log[i]) - 1
    IN  UNION {{j} \X from(j) : j \in Peers(i)}
            \ {<<m.mdest, m.mprevLogIndex>> : m \in {m \in Sent(i, AppendEntriesRequest) : isCurrent(m)}}

Leaving == {m \in DOMAIN pendingMessages : NeedsNoSync(m)}

HasOutput(i) ==
    \/ \E m \in DOMAIN pendingMessages : m.msource = i /\ ~NeedsNoSync(m)
    \/ Image(i) # IF outputs[i] = <<>> THEN durableState[i] ELSE outputs[i][Len(outputs[i])].image

OneOf(set) == CHOOSE element \in set : TRUE

\* The name of the next urgent step of a member, if any.
Due(i) ==
    CASE state[i] = Candidate /\ i \notin votesGranted[i]                -> "vote"
      [] state[i] = Candidate /\ votesGranted[i] \in Quorum(GetConfig(i)) -> "lead"
      [] state[i] = Candidate /\ Unasked(i) # {}                         -> "ask"
      [] state[i] = Leader /\ i \notin GetConfig(i)                      -> "leave"
      [] state[i] = Leader /\ Unsent(i) # {}                             -> "append"
      [] i \notin Slow /\ outputs[i] # <<>>                              -> "write"
      [] i \notin Slow /\ HasOutput(i)                                   -> "take"
      [] /\ state[i] = Leader /\ durableState[i].term = currentTerm[i]
         /\ matchIndex[i][i] < Len(durableState[i].log)                  -> "confirm"
      [] OTHER                                                           -> "nothing"

Urgent(i, due) ==
    CASE due = "vote"    -> VoteForSelf(i)
      [] due = "lead"    -> Etcd(BecomeLeader(i))
      [] due = "ask"     -> Etcd(RequestVote(i, OneOf(Unasked(i))))
      [] due = "leave"   -> Etcd(StepDownToFollower(i))
      [] due = "append"  -> LET next == OneOf(Unsent(i))
                            IN  Etcd(AppendEntries(i, next[1], <<next[2] + 1, Len(log[i]) + 1>>))
      [] due = "write"   -> Written(i)
      [] due = "take"    -> Take(i)
      [] due = "confirm" -> ConfirmOwnLog(i, Len(durableState[i].log))

\* A member comes back with any commit index that it may have. It has applied
\* all changes up to that, or only the first members.
Crash(i) ==
    \E image \in AfterCrash(i) :
        LET possible == {c \in 0..commitIndex[i] : /\ c <= Len(image.log)
                                                   /\ c >= Min({Voters, commitIndex[i], Len(image.log)})
                                                   /\ KnowsCommittedChanges(image.log, c)}
        IN  \E commit \in possible :
                \E change \in {Min({Voters, commit}), MaxOrZero(ChangesIn(image.log, 1, commit))} :
                    Recover(i, image, commit, change)

IsNew(i) == \A m \in DOMAIN pendingMessages' \ DOMAIN pendingMessages : m \notin Made(i)

MayCampaign(i) == (i \in First /\ currentTerm[i] = 1) \/ (i \in Second /\ currentTerm[i] = 2)

OwnValues(i) ==
    Cardinality({k \in DOMAIN log[i] : log[i][k].term = currentTerm[i] /\ log[i][k].type = ValueEntry})

Free(i) ==
    \/ /\ UNCHANGED left
       /\ \/ MayCampaign(i) /\ Campaign(i)
          \/ \E term \in {currentTerm[j] : j \in Server} : AdoptTerm(i, term)
          \/ MayCampaign(i) /\ state[i] = Leader /\ Etcd(StepDownToFollower(i))
          \/ OwnValues(i) < Values /\ Etcd(ClientRequest(i, OwnValues(i)))
          \/ Commit(i)
          \/ Len(outputs[i]) < Outputs /\ HasOutput(i) /\ Take(i)
          \/ Written(i)
          \/ \E k \in ChangesIn(log[i], appliedChange[i] + 1, commitIndex[i]) : ApplyChange(i, k)
          \/ /\ commitIndex[i] > Voters
             /\ \/ \E j \in Lagging \ {i} : Etcd(SendSnapshot(i, j, commitIndex[i]))
                \/ \E j \in Reading \ {i} : Etcd(Heartbeat(i, j)) \/ SendReadIndex(i, j, commitIndex[i])
             /\ DOMAIN pendingMessages' # DOMAIN pendingMessages /\ IsNew(i)
    \/ /\ Spend("changes")
       /\ \/ \E j \in NewVoters : ProposeChange(i, AddNewServer(i, j))
          \/ \E j \in NewLearners : ProposeChange(i, AddLearner(i, j))
          \/ \E j \in Removed : GetConfig(i) # {j} /\ ProposeChange(i, DeleteServer(i, j))
    \/ i \in Slow /\ Spend("crashes") /\ Crash(i)

Deliver(m) ==
    \/ m.mterm = currentTerm[m.mdest] /\ Etcd(Receive(m))
    \/ m.mterm > currentTerm[m.mdest] /\ AdoptTerm(m.mdest, m.mterm)
    \/ IsSnapshot(m) /\ SkipStartOfSnapshot(m, commitIndex[m.mdest])
    \/ \E k \in Server : commitIndex[k] > 0 /\ AttachDatabase(m, k, commitIndex[k], 1)

SmallInit == Bootstrap(Voters) /\ left = [changes |-> Changes, crashes |-> Crashes]

SmallNext ==
    LET busy == {i \in Server : Due(i) # "nothing"} IN
    IF Leaving # {} THEN SendWithoutSync(OneOf(Leaving), 1) /\ UNCHANGED left
    ELSE IF busy # {} THEN Urgent(OneOf(busy), Due(OneOf(busy))) /\ UNCHANGED left
    ELSE \/ \E i \in Server : Free(i)
         \/ \E m \in DOMAIN messages : Deliver(m) /\ UNCHANGED left

\* States are equal if they differ only in what is never read again: messages
\* of a term that is over for their receiver, and the notes of former roles.
SmallView ==
    LET isOver(m) ==
            /\ durableState[m.mdest].term >= m.mterm
            /\ CASE m.mtype = RequestVoteResponse   -> state[m.mdest] # Candidate \/ currentTerm[m.mdest] > m.mterm
                 [] m.mtype = AppendEntriesResponse -> \/ state[m.mdest] # Leader \/ currentTerm[m.mdest] > m.mterm
                                                       \/ matchIndex[m.mdest][m.msource] >= m.mmatchIndex
                 [] OTHER                           -> durableState[m.mdest].term > m.mterm
        isNeeded(m) == ~isOver(m) \/ (m.mterm = currentTerm[m.msource] /\ state[m.msource] # Follower)
        notes(i) == CASE state[i] = Candidate -> <<votesGranted[i]>>
                      [] state[i] = Leader    -> <<matchIndex[i], pendingConfChangeIndex[i]>>
                      [] OTHER                -> <<>>
    IN  <<{m \in DOMAIN messages : isNeeded(m)}, DOMAIN pendingMessages, [i \in Server |-> notes(i)],
          serverVars, logVars, durableState, ourVars, left>>

=============================================================================
