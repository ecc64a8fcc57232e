# A user's throughput counts every kind of read.
setup 1-member auth
set-limit of=reads
