#!/usr/bin/env bash
# Measures the servers' figures in docs/reference/performance.md. Run it on an idle host.
# usage: [PROGRAMS=target/release] testing/bench/report.sh PATH-OF-ETCD
set -euo pipefail
etcd=${1:?usage: testing/bench/report.sh PATH-OF-ETCD} programs=${PROGRAMS:-target/release}

# compare TITLE OPTION...
compare() {
  printf '\n== %s\n' "$1"
  "$programs/etcd-bench" compare --a "etcd=$etcd" --b "retcd=$programs/etcd" "${@:2}"
}

"$programs/etcd" --version
grep -m 1 'model name' /proc/cpuinfo || true

compare "One member and three" --heavy-batch 100 --skip 'at 300,at 8000,serializable,limit,txn put,delete,grant,connections'
compare "Cloud" --members 3 --keys 5000 --sync-delay 2ms --round-trip 2ms --peer-tls \
  --run 'put, one client=put --conns 1 --clients 1 --target leader' \
  --run 'put, 2000/s=put --rate 2000 --target leader' \
  --run 'put, 2000/s, follower=put --rate 2000 --target follower' \
  --run 'put, full load=put --target leader' \
  --run 'get, 2000/s=range --rate 2000 --target leader' \
  --run 'renewal, full load=lease-keep-alive --target leader'
compare "mTLS" --client-tls --run 'get=range' --run 'put=put'
compare "JSON gateway" --run 'put=gateway-put --conns 1 --clients 40'
compare "Kubernetes" --members 3 --keys 1000 --duration 8s --warm-up 2s --run 'nodes=kubernetes --nodes 1000 --compaction-interval 4s'
