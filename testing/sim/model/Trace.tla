------------------------------- MODULE Trace -------------------------------
(***************************************************************************)
(* Judges traces of the simulation: each line must be a step of Retcd.tla, *)
(* after which the model has the state and the messages that the program   *)
(* had. src/model/line.rs lists the lines.                                 *)
(*                                                                         *)
(* All traces of traces.ndjson are followed side by side. Each prints      *)
(* "accepted" or "refused" with a line number. Needs one worker.           *)
(***************************************************************************)
EXTENDS Retcd, Json

VARIABLE line

Lines == ndJsonDeserialize("traces.ndjson")
Line == Lines[line]
Beginnings == {n \in DOMAIN Lines : Lines[n].event = "Begin"}
AllMembers == UNION {ToSet(Lines[n].members) : n \in Beginnings}

-----------------------------------------------------------------------------
(* What the program had, compared with what the model has.                 *)

\* An entry is known by its term and a checksum of its data.
AreEntries(entries, after, seen) ==
    /\ after + Len(seen) <= Len(entries)
    /\ \A k \in DOMAIN seen :
        LET entry == entries[after + k]
        IN  seen[k] = <<entry.term, IF entry.type = ConfigEntry THEN 0 ELSE entry.value.val>>

IsMessage(m, seen) ==
    /\ m.mdest = seen.to /\ m.msource = seen.from /\ m.mterm = seen.term
    /\ CASE m.mtype = AppendEntriesResponse ->
                seen.kind = "confirmation" /\ m.msuccess /\ m.mmatchIndex = seen.last
         [] m.mtype = AppendEntriesRequest ->
                /\ seen.kind = m.msubtype
                /\ m.mprevLogIndex = seen.after
                /\ m.mprevLogIndex + Len(m.mentries) = seen.last
                /\ m.mcommitIndex = seen.commit
                /\ seen.logTerm = IF seen.kind = "snapshot" THEN LastTerm(m.mentries) ELSE m.mprevLogTerm
         [] m.mtype = RequestVoteRequest ->
                seen.kind = "candidacy" /\ m.mlastLogIndex = seen.last /\ m.mlastLogTerm = seen.logTerm
         [] m.mtype = RequestVoteResponse ->
                seen.kind = "vote" /\ m.mvoteGranted

\* Takes the step `with(m)` for the line's message, which must be in the bag.
Find(bag, with(_)) ==
    LET found == {m \in DOMAIN bag : IsMessage(m, Line.message)}
    IN  found # {} /\ with(CHOOSE m \in found : TRUE)

HasMembers(members) ==
    /\ members.jointConfig[1] = ToSet(Line.voters)
    /\ members.learners \ members.jointConfig[1] = ToSet(Line.learners)

HasState(i) ==
    "state" \in DOMAIN Line =>
        Line.state = <<state'[i], currentTerm'[i], votedFor'[i],
                       Len(log'[i]), LastTerm(log'[i]), commitIndex'[i]>>

\* Instead of etcd's `Send` and `Reply`, which are made to be replaced.
SeenSend(m) == IsMessage(m, Line.message) /\ SendDirect(m)
SeenReply(response, request) ==
    IF "response" \in DOMAIN Line
    THEN IsMessage(response, Line.response) /\ ReplyDirect(response, request)
    ELSE DiscardDirect(request) /\ UNCHANGED pendingMessages

-----------------------------------------------------------------------------
(* The step of each line.                                                  *)

Observe(fact) == fact /\ UNCHANGED <<messageVars, memberVars>>

Create(i, seen) ==
    CASE Line.isRead             -> SendReadIndex(i, seen.to, seen.after)
      [] seen.kind = "app"       -> /\ AreEntries(log[i], seen.after, Line.entries)
                                    /\ Etcd(AppendEntries(i, seen.to, <<seen.after + 1, seen.last + 1>>))
      [] seen.kind = "heartbeat" -> Etcd(Heartbeat(i, seen.to))
      [] seen.kind = "snapshot"  -> seen.last <= commitIndex[i] /\ Etcd(SendSnapshot(i, seen.to, seen.last))
      [] seen.kind = "candidacy" -> Etcd(RequestVote(i, seen.to))
      [] OTHER                   -> FALSE

\* A message leaves its member. One that needs a sync must have been released.
Transmit ==
    IF \E m \in DOMAIN pendingMessages : IsMessage(m, Line.message) /\ NeedsNoSync(m)
    THEN Find(pendingMessages, LAMBDA m : SendWithoutSync(m, Line.copies))
    ELSE Find(messages, LAMBDA m : Replace(m, m, Line.copies))

LastChange(entries, index) == MaxOrZero(ChangesIn(entries, 1, index))

Start(i) ==
    \E image \in AfterCrash(i) :
        /\ <<image.term, image.vote, Len(image.log)>> = <<Line.state[2], Line.state[3], Line.state[4]>>
        /\ Line.after > 0 => image.log[Line.after].term = Line.logTerm
        /\ AreEntries(image.log, Line.after, Line.entries)
        /\ Line.applied <= Line.state[6]
        /\ Recover(i, image, Line.state[6], LastChange(image.log, Line.applied))
        /\ HasMembers(config'[i])

\* Those of `Safety` that take little time.
AtElection == MoreThanOneLeaderInv /\ CommittedStaysInv /\ AgreedIsDurableInv /\ LeaderHasAgreedInv

Step(event, i) ==
    CASE event = "Transmit"       -> Transmit
      [] event = "Create"         -> Create(i, Line.message)
      [] event = "Take"           -> Take(i)
      [] event = "Written"        -> Written(i)
      [] event = "Apply"          -> Observe(/\ Line.after + Len(Line.entries) <= commitIndex[i]
                                             /\ AreEntries(agreed, Line.after, Line.entries))
      [] event = "Propose"        -> Etcd(ClientRequest(i, Line.value))
      [] event = "ConfirmOwnLog"  -> ConfirmOwnLog(i, Line.index)
      [] event = "Commit"         -> Commit(i)
      [] event = "AdoptTerm"      -> AdoptTerm(i, Line.term)
      [] event = "Campaign"       -> Campaign(i)
      [] event = "VoteForSelf"    -> VoteForSelf(i)
      [] event = "BecomeLeader"   -> Etcd(BecomeLeader(i)) /\ AtElection'
      [] event = "StepDown"       -> Etcd(StepDownToFollower(i))
      [] event = "Start"          -> Start(i)
      [] event = "AddVoter"       -> ProposeChange(i, AddNewServer(i, Line.id))
      [] event = "AddLearner"     -> ProposeChange(i, AddLearner(i, Line.id))
      [] event = "Remove"         -> ProposeChange(i, DeleteServer(i, Line.id))
      [] event = "ApplyChange"    -> /\ \E k \in ChangesIn(log[i], appliedChange[i] + 1, Len(log[i])) :
                                          /\ ChangesIn(log[i], appliedChange[i] + 1, k - 1) = {}
                                          /\ ApplyChange(i, k)
                                     /\ HasMembers(config'[i])
      [] event = "Install"        -> /\ LET k == LastChange(log[i], Len(log[i]))
                                        IN  IF k = appliedChange[i] THEN Observe(TRUE) ELSE ApplyChange(i, k)
                                     /\ HasMembers(config'[i])
      [] event = "AttachDatabase" -> Find(messages, LAMBDA m : AttachDatabase(m, i, Line.index, Line.copies))
      [] event = "SkipStart"      -> Find(messages, LAMBDA m : SkipStartOfSnapshot(m, commitIndex[i]))
      [] OTHER                    -> FALSE

Advance(i) == HasState(i) /\ line' = line + 1

\* etcd's model cuts and extends the log in steps of their own, before the one
\* that takes the message.
ReceiveLine(i) ==
    /\ Line.message.to = i
    /\ Find(messages, LAMBDA m : Etcd(Receive(m)))
    /\ IF Len(log'[i]) # Len(log[i]) THEN UNCHANGED line ELSE messages' # messages /\ Advance(i)

Follow ==
    CASE Line.event = "Receive" -> ReceiveLine(Line.member)
      [] Line.event = "End"     -> /\ Safety = TRUE
                                   /\ PrintT(<<"accepted", line>>)
                                   /\ Observe(TRUE) /\ UNCHANGED line
      [] OTHER                  -> Step(Line.event, Line.member) /\ Advance(Line.member)

-----------------------------------------------------------------------------

TraceInit == \E n \in Beginnings : line = n + 1 /\ Bootstrap(Lines[n].voters)

Summary(i) ==
    [role |-> state[i], term |-> currentTerm[i], vote |-> votedFor[i], last |-> Len(log[i]),
     commit |-> commitIndex[i], writing |-> Len(outputs[i]),
     disk |-> [durableState[i] EXCEPT !.log = Len(@)]]

\* TLC tries the two in this order, so register 1 tells whether a step was possible.
TraceNext ==
    \/ TLCSet(1, FALSE) /\ Follow /\ TLCSet(1, TRUE)
    \/ /\ ~TLCGet(1)
       /\ PrintT(<<"refused", line, IF Line.member = Nil THEN "an invariant" ELSE ToString(Summary(Line.member))>>)
       /\ FALSE

\* The line decides the state, so TLC need not compute the fingerprint of all logs.
TraceView ==
    IF Line.event = "Receive" THEN <<line, Len(log[Line.member]), LastTerm(log[Line.member])>> ELSE <<line>>

=============================================================================
