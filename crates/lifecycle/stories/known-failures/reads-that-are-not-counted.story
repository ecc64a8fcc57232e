# Transactions, history and watches pass a limit of throughput.
setup 1-member
set-limit of=reads
