------------------------------ MODULE BagsExt ------------------------------
\* What the models need of the community module of this name.
LOCAL INSTANCE Bags

BagAdd(bag, element) == bag (+) SetToBag({element})

FoldBag(add(_, _), start, bag) ==
    LET sum[rest \in SubBag(bag)] ==
            IF rest = EmptyBag THEN start
            ELSE LET element == CHOOSE any \in DOMAIN rest : TRUE
                 IN  add(sum[rest (-) SetToBag({element})], element)
    IN  sum[bag]
=============================================================================
