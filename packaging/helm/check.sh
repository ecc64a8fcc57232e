#!/usr/bin/env bash
# Checks the chart: lint, Kubernetes' schemas, what it renders and refuses, and a walk through the
# life of clusters. In the walk, Helm talks to a real API server with its controllers. Pods run as
# containers under runc, each with a new address, and DNS follows them with a delay.
# usage: [PROGRAMS=target/release] [LAST_RELEASE=DIR] packaging/helm/check.sh [quick | SCENARIO...]
#
# `quick` leaves out the walk, and needs neither the programs nor root. The walk needs root, runc,
# and cgroup v1 or v2. LAST_RELEASE has the programs that the scenario `upgrade` starts from; by
# default interop/programs.sh provides them. packaging/tools.sh installs the other tools.
# HELM_VERSION=3.19.0 chooses another Helm.
set -euo pipefail
cd "$(dirname "$0")/../.."
PROGRAMS=$(realpath -m "${PROGRAMS:-${CARGO_TARGET_DIR:-target}/release}")
[ -z "${LAST_RELEASE:-}" ] || LAST_RELEASE=$(realpath -m "$LAST_RELEASE")
export PROGRAMS LAST_RELEASE PYTHONDONTWRITEBYTECODE=1

# shellcheck source=packaging/tools.sh
. packaging/tools.sh
provide_checkers
provide_helm

shellcheck --external-sources packaging/helm/check.sh
cd packaging/helm
ruff check --no-cache --quiet checks
ruff format --no-cache --quiet --diff checks
mypy checks
for values in checks/values/*.yaml; do
  report=$(helm lint --strict retcd --values "$values" 2>&1) || { echo "$report"; echo "helm lint fails with $values"; exit 1; }
done
echo "helm $(helm version --short) lints the chart"
python -m unittest discover --start-directory checks
echo "skipped: the schemas of cert-manager and of the Prometheus operator"

if [ "${1:-}" = quick ]; then
  echo "skipped: the walk"
  exit
fi
[ "$(id -u)" = 0 ] || { echo "the walk needs root; 'quick' leaves it out"; exit 1; }
for program in etcd etcdctl etcdutl; do
  [ -x "$PROGRAMS/$program" ] || { echo "$PROGRAMS/$program is missing: run 'cargo build --release', or set PROGRAMS"; exit 1; }
done
for program in ip ldd nsenter openssl runc unshare; do
  command -v $program >/dev/null || { echo "the walk needs $program"; exit 1; }
done
[ -n "${LAST_RELEASE:-}" ] || eval "$(../../interop/programs.sh)"
[ -x "${LAST_RELEASE:-}/etcd" ] || { echo "the last release is missing: set LAST_RELEASE to the directory of its programs"; exit 1; }
provide kubernetes-server=1.34.3 kube-apiserver kube-controller-manager

# The walk's processes, mounts and networks end with its namespaces. The cgroups of containers that
# were still running do not.
export CGROUP_PREFIX=retcd-walk-$$-$RANDOM
trap 'find /sys/fs/cgroup -ignore_readdir_race -depth -type d -name "$CGROUP_PREFIX-*" -delete || true' EXIT
# With a trap, the shell waits for the walk before it exits.
trap 'exit 1' HUP INT TERM
unshare --net --pid --mount-proc --fork --kill-child python checks/walk.py "$@"
echo "skipped, for lack of nodes: scheduling, real volumes, seccomp, Services' proxies, enforcement of the network policy, object stores"
