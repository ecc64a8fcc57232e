# A restore has the state of its target, or says that it stops short.
setup 1-member backup bucket backup-key
refuse-learner
rehearse to=time copied=true
damage-backup file=log by=missing
damage-snapshot
rewind from=backup to=newest with=first-attempt
rewind from=backup to=before-delete with=empty-cluster
