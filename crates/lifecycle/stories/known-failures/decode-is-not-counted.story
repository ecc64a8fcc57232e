# A user's limits do not apply to decode.
setup 1-member auth
set-limit of=reads
