# A client over its limit can release its lock.
setup 1-member auth
set-limit of=writes
