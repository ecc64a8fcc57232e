# An observer with a smaller quota stops no writes.
setup 1-member observer unequal-quotas
write values=random megabytes=8
