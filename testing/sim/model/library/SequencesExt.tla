---------------------------- MODULE SequencesExt ----------------------------
\* What the models need of the community module of this name.
LOCAL INSTANCE Naturals
LOCAL INSTANCE Sequences

ToSet(sequence) == {sequence[k] : k \in DOMAIN sequence}

IsPrefix(start, whole) == Len(start) <= Len(whole) /\ start = SubSeq(whole, 1, Len(start))

SelectLastInSubSeq(sequence, first, last, holds(_)) ==
    CHOOSE k \in {0} \cup first..last :
        (k = 0 \/ holds(sequence[k])) /\ \A later \in first..last : later > k => ~holds(sequence[later])
=============================================================================
