#!/bin/sh
# Runs `member` beside this script. Whenever it is down, its data directory is etcd's own, as `etcdutl export` makes it; the next
# start makes it ours again. So tests, and other releases of etcd, can open it.
bin=$(dirname "$0") dir=
for argument; do case $argument in --data-dir=*) dir=${argument#*=} ;; esac; done
[ -n "$dir" ] || exec "$bin/member" "$@"
# Flushed often, so that a Raft snapshot comes as soon as a test expects it.
setpriv --pdeathsig KILL "$bin/member" --backend-batch-interval=2ms "$@" &
member=$!
trap 'kill $member' TERM INT
while wait $member; code=$?; kill -0 $member 2>/dev/null; do :; done
if [ -f "$dir/member/snap/db-lock" ]; then
  "$bin/etcdutl" export --data-dir "$dir" --output-dir "$dir.exported" --target-version 3.7 --quota-backend-bytes=-1 >/dev/null 2>&1 &&
    rm -rf "$dir/member" && mv "$dir.exported/member" "$dir/" && rm -rf "$dir.exported"
fi
exit "$code"
