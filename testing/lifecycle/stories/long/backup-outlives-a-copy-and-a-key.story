# A restored alarm clears, and neither a damaged copy nor a lost key blocks a restore.
setup 1-member backup backup-key frequent-copies
rewind from=backup to=newest with=nospace
damage-backup file=copy by=flipped
lose-backup-key
