#!/usr/bin/env bash
# Keeps data of a release for tests/system/server/upgrade.rs: NAME.tar.gz, a data dir with a little of everything, and NAME.txt, what
# that release itself answers about it.
# usage: make.sh DIRECTORY-OF-ITS-PROGRAMS NAME
# If there is a file NAME.keys, the data is encrypted with it, and has a limit.
#
# To be run once for each format of stored data, with the last release that writes it.
set -euo pipefail
programs=$(realpath "$1") name=$2 here=$(cd "$(dirname "$0")" && pwd) work=$(mktemp -d)
export ETCDCTL_ENDPOINTS=127.0.0.1:${CLIENT_PORT:-42379}
peer=http://127.0.0.1:${PEER_PORT:-42380}
cd "$work"
trap 'kill -9 $server 2>/dev/null || true; rm -rf "$work"' EXIT
etcdctl() { "$programs/etcdctl" "$@"; }
start() {
  "$programs/etcd" "$@" --name m1 --data-dir data --snapshot-count 50 --max-wals 1 --max-snapshots 1 --listen-client-urls "http://$ETCDCTL_ENDPOINTS" \
    --advertise-client-urls "http://$ETCDCTL_ENDPOINTS" --listen-peer-urls "$peer" --initial-advertise-peer-urls "$peer" \
    --initial-cluster "m1=$peer" 2>log &
  server=$!
  until etcdctl endpoint health >/dev/null 2>&1; do kill -0 $server; done
}
start

lease=$(etcdctl lease grant 3000000000 | cut -d ' ' -f 2)
for number in $(seq 120); do etcdctl put "fruit/$((number % 7))" "value $number" >/dev/null; done
etcdctl put --lease="$lease" leased yes >/dev/null
printf 'é\0\xff' | etcdctl put bytes >/dev/null
etcdctl put long "$(printf 'x%.0s' $(seq 5000))" >/dev/null
# Enough for the database to be compressed.
for number in $(seq 40); do
  seq "$number" 400 | sed "s/$/ is a line of $(printf 'text %.0s' $(seq 300))/" | etcdctl put "page/$((number % 2))" >/dev/null
done
etcdctl put summary "$(printf 'is a line of text %.0s' $(seq 40))" >/dev/null
if [ -f "$here/$name.keys" ]; then
  # Only now, since those pages would make an encrypted log of 40 MB.
  kill $server && { wait $server || true; }
  start --encryption-key-file "$here/$name.keys"
  until [ "$(curl -s "$ETCDCTL_ENDPOINTS/metrics" | grep -c ^retcd_encryption_key)" = 1 ]; do sleep 1; done
  etcdctl limit set --prefix fruit/ --keys 7 >/dev/null
fi
etcdctl del fruit/3 >/dev/null
etcdctl compact 60 >/dev/null
etcdctl role add reader >/dev/null
etcdctl role grant-permission reader read fruit/ --prefix=true >/dev/null
etcdctl user add somebody:secret >/dev/null
etcdctl user grant-role somebody reader >/dev/null
# These are in the log alone when the server is killed.
for number in 1 2 3; do etcdctl put "last/$number" "$number" >/dev/null; done

while read -r line; do
  echo "\$ $line"
  # shellcheck disable=SC2086
  etcdctl $line 2>&1 || true
done >"$here/$name.txt" <<'END'
get --prefix fruit/ -w json
get b page/ -w json
get --from-key q -w json
get fruit/3 --rev 100
get fruit/3 --rev 50
lease list
member list
user get somebody
role get reader
endpoint hashkv
history fruit/3 --limit 3
limit list
END
sed -i -E "s/$ETCDCTL_ENDPOINTS/ENDPOINT/g; s/\"raft_term\":[0-9]+/\"raft_term\":TERM/g" "$here/$name.txt"
kill -9 $server
wait $server 2>/dev/null || true
# Files of the log are made larger than what they hold.
mkdir kept && cp -a --sparse=always data kept
tar --sparse --owner=0 --group=0 --numeric-owner -C kept -cf - data | gzip -9n >"$here/$name.tar.gz"
ls -l "$here/$name".*
