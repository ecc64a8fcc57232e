------------------------------- MODULE Reads -------------------------------
(***************************************************************************)
(* Overlapping read rounds of a leader that may be deposed without knowing *)
(* it. Heartbeats and responses are delayed, reordered or lost, and there  *)
(* is no clock. A round serves the reads that arrived before it began.     *)
(***************************************************************************)
EXTENDS Naturals, FiniteSets

CONSTANTS Followers, Rounds

VARIABLES
    begun,      \* the number of rounds
    voted,      \* the followers that have voted in a later term
    responded,  \* per round: the followers that have confirmed the leader
    stale,      \* the rounds that began after another leader could commit
    answered    \* the rounds whose reads were answered

IsQuorum(count) == 2 * count > Cardinality(Followers) + 1

Init ==
    /\ begun = 0 /\ voted = {} /\ stale = {} /\ answered = {}
    /\ responded = [r \in 1..Rounds |-> {}]

Begin ==
    /\ begun < Rounds /\ begun' = begun + 1
    /\ stale' = IF IsQuorum(Cardinality(voted)) THEN stale \cup {begun'} ELSE stale
    /\ UNCHANGED <<voted, responded, answered>>

Vote(f) == voted' = voted \cup {f} /\ UNCHANGED <<begun, responded, stale, answered>>

Respond(f, r) ==
    /\ f \notin voted
    /\ responded' = [responded EXCEPT ![r] = @ \cup {f}]
    /\ UNCHANGED <<begun, voted, stale, answered>>

\* A confirmed round also confirms all earlier rounds, and no later one.
Answer(r) ==
    /\ IsQuorum(Cardinality(responded[r]) + 1)
    /\ answered' = answered \cup 1..r
    /\ UNCHANGED <<begun, voted, responded, stale>>

Next ==
    \/ Begin
    \/ \E f \in Followers : Vote(f) \/ \E r \in 1..begun : Respond(f, r)
    \/ \E r \in 1..begun : Answer(r)

NoStaleRead == answered \cap stale = {}

=============================================================================
