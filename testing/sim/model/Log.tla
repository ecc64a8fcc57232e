-------------------------------- MODULE Log --------------------------------
(***************************************************************************)
(* Overlapping writes of one member's log. Retcd.tla assumes that a crash  *)
(* leaves a prefix of the log with all acknowledged writes. This module    *)
(* checks that assumption for writes that reach the disk in any order.     *)
(*                                                                         *)
(* Each write has a block of its own. A block holds the number of the      *)
(* process that wrote it, or 0 if it is unwritten or torn.                 *)
(***************************************************************************)
EXTENDS Naturals, FiniteSets

CONSTANTS Blocks, Window, Starts

VARIABLES
    disk,
    process,      \* counts the starts
    begun,        \* the last block whose write has begun
    completed,    \* the blocks whose writes have returned
    acknowledged  \* the last block that was reported to Raft

Init ==
    /\ disk = [b \in 1..Blocks |-> 0]
    /\ process = 1 /\ begun = 0 /\ completed = {} /\ acknowledged = 0

\* The window counts from the last acknowledged write, not the running writes.
Begin ==
    /\ begun < Blocks /\ begun - acknowledged < Window
    /\ begun' = begun + 1
    /\ UNCHANGED <<disk, process, completed, acknowledged>>

ReachDisk(b) ==
    /\ disk' = [disk EXCEPT ![b] = process]
    /\ UNCHANGED <<process, begun, completed, acknowledged>>

Complete(b) ==
    /\ disk[b] = process
    /\ completed' = completed \cup {b}
    /\ UNCHANGED <<disk, process, begun, acknowledged>>

Acknowledge ==
    /\ acknowledged + 1 \in completed
    /\ acknowledged' = acknowledged + 1
    /\ UNCHANGED <<disk, process, begun, completed>>

\* The length of the log that a start reads: the blocks before the first gap.
Intact(d) == Cardinality({n \in 1..Blocks : \A b \in 1..n : d[b] # 0})

IsDamaged(d) == Cardinality({b \in Intact(d) + 1..Blocks : d[b] # 0}) >= Window

\* A start erases the blocks after the gap before it writes.
Restart ==
    /\ process < Starts /\ process' = process + 1
    /\ disk' = [b \in 1..Blocks |-> IF b <= Intact(disk) THEN disk[b] ELSE 0]
    /\ begun' = Intact(disk) /\ acknowledged' = Intact(disk) /\ completed' = {}

Next ==
    \/ Begin \/ Acknowledge \/ Restart
    \/ \E b \in acknowledged + 1..begun : ReachDisk(b) \/ Complete(b)

AcknowledgedSurvives == acknowledged <= Intact(disk)

DiscardedNeverReturns == Intact(disk) <= begun /\ \A b \in 2..Intact(disk) : disk[b - 1] <= disk[b]

CrashIsNoDamage == ~IsDamaged(disk)

LostBlockIsDamage ==
    \A b \in 1..Blocks : b + Window <= acknowledged => IsDamaged([disk EXCEPT ![b] = 0])

=============================================================================
