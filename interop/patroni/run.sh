#!/usr/bin/env bash
# Gets PostgreSQL and two releases of Patroni, and runs scenario.py with both at the same time.
# usage: ETCD_BIN=PROGRAM ETCD_OLDER=DIRECTORY run.sh LOG-DIRECTORY
set -euo pipefail
logs=$(realpath "$1")
ETCD_OLDER=$(realpath "${ETCD_OLDER:?set it with interop/programs.sh}")
cd "$(dirname "$0")/../.."
# shellcheck source=packaging/tools.sh
. packaging/tools.sh

# Unpacks the distribution's PostgreSQL and the dependencies that this host lacks. Installing the
# packages would create a cluster and start a service.
download_postgresql() ( # DIRECTORY
  cd "$1" && major=$(apt-cache depends postgresql | sed -n 's/.*Depends: postgresql-\([0-9]\)/\1/p') &&
    apt-get --simulate --reinstall --no-install-recommends install postgresql{,-client}-"$major" libpq5 |
    awk '$1 == "Inst" { print $2 }' | xargs apt-get -qq download || exit
  for file in *.deb; do dpkg -x "$file" . && rm "$file" || exit; done
)
unpack_postgresql() { download_postgresql "$1" || { apt-get -qq update && download_postgresql "$1"; }; }

scenario() { # PATRONI-RELEASE [RETCD-FLAG...]
  local environment
  environment=$(patroni_environment "$1")
  rm -rf "${logs:?}/$1"
  PATH=$environment/bin:$PATH env --chdir interop/patroni python3 scenario.py "$logs/$1" "${@:2}"
}

postgresql=$(cached "postgresql-$(digest </etc/os-release)" unpack_postgresql)
PATH=$(echo "$postgresql"/usr/lib/postgresql/*/bin):$PATH
LD_LIBRARY_PATH=$(echo "$postgresql"/usr/lib/*-linux-gnu)${LD_LIBRARY_PATH:+:$LD_LIBRARY_PATH}
export LD_LIBRARY_PATH

# 4.0.6 reads the member list before it logs in, and never logs in again for a renewal.
scenario 4.0.6 --allow-legacy-access &
older=$!
scenario 4.1.6 &
code=0
wait $! || code=1
wait $older || code=1
[ $code = 0 ]
