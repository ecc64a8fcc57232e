---------------------------- MODULE FiniteSetsExt ----------------------------
\* What the models need of the community module of this name.
LOCAL INSTANCE Naturals

Min(numbers) == CHOOSE least \in numbers : \A other \in numbers : least <= other
Max(numbers) == CHOOSE most \in numbers : \A other \in numbers : other <= most
=============================================================================
