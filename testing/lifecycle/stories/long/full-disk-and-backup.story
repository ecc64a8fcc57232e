# A cluster outgrows its quota, its leader's disk fills up, and it is restored from its backup.
setup 3-members join backup small-quota small-disk
write values=random megabytes=45
fill-disk host=leader
restore from=backup onto=one
