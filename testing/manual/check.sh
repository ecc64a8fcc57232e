#!/usr/bin/env bash
# Runs the commands of the manual as they are written, on hosts in namespaces, and checks the results.
# usage: [PROGRAMS=target/release] [MIGRATE_FROM=DIRECTORY] testing/manual/check.sh [SCENARIO...]
#
# Needs root, on Debian or Ubuntu with systemd installed. MIGRATE_FROM has etcd's binaries; the default is $ETCD_OLDER of
# interop/programs.sh, whose other variables are needed too. The operator's shells have all members
# in ETCDCTL_ENDPOINTS; an empty ENDPOINTS leaves it unset.
set -euo pipefail
cd "$(dirname "$0")/../.."
PROGRAMS=$(realpath "${PROGRAMS:-target/release}")
MIGRATE_FROM=$(realpath "${MIGRATE_FROM:-${ETCD_OLDER:?set it with interop/programs.sh}}")
: "${ETCD_REAL:?set it with interop/programs.sh}" "${ETCD_34:?}" "${PROMTOOL:?}"
export PROGRAMS MIGRATE_FROM PYTHONDONTWRITEBYTECODE=1
[ "$(id -u)" = 0 ] || { echo "the namespaces need root" >&2; exit 1; }

# shellcheck source=packaging/tools.sh
. packaging/tools.sh
provide minio-server=2025.01.20.14.49.07 minio
provide minio-client=2025.08.13.08.35.41 mc
PATRONI_PYTHON=$(patroni_environment 4.1.6)/bin/python
export PATRONI_PYTHON
provide_checkers
shellcheck --external-sources testing/manual/*.sh
settings=packaging/helm/pyproject.toml
ruff check --no-cache --quiet --config $settings testing/manual
ruff format --no-cache --quiet --diff --config $settings testing/manual
mypy --config-file $settings testing/manual

# The hosts have no route to the outside, and their processes and mounts end with the test.
unshare --net --pid --mount-proc --fork --kill-child python testing/manual/scenarios.py "$@"
