# A prefix's throughput counts transactions, history and watches.
setup 1-member
set-limit of=reads
