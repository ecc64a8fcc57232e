# An observer with a smaller quota stops the writes of the voters.
setup 1-member observer unequal-quotas
write values=random megabytes=8
