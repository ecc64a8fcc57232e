# A client that has used up its writes cannot release a lock by deleting its key.
setup 1-member auth
set-limit of=writes
