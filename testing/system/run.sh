#!/usr/bin/env bash
# Runs the system tier: this package's tests, those of two test tools, and all ignored unit tests.
# usage: testing/system/run.sh [simulation | processes]
#
# First gets the releases of etcd and retcd that the tests compare with. A test that lacks a program
# or root is skipped and listed at the end; if CI is set, it fails.
set -euo pipefail
cd "$(dirname "$0")/../.."
case $* in
  '') filter=() ;;
  simulation) filter=(simulation::) ;;
  processes) filter=(--skip simulation::) ;;
  *) echo "usage: $0 [simulation | processes]; for single tests: cargo test-system FILTER" >&2; exit 2 ;;
esac
# shellcheck source=packaging/tools.sh
. packaging/tools.sh

programs=$(interop/programs.sh)
eval "$programs"
workspace=(--workspace --locked --features system)
targets=(--test system --bin etcd-bench --bin etcd-lifecycle)
cargo build "${workspace[@]}" --all-targets
scratch=$(mktemp)
trap 'rm "$scratch"; pkill -P $$ 2>/dev/null || true' EXIT
export SKIPPED_TESTS=${SKIPPED_TESTS:-$scratch} PROGRAMS_ARE_BUILT=1

code=0
if provide cargo-nextest=0.9.132 cargo-nextest; then
  [ "$*" = simulation ] || cargo nextest run "${workspace[@]}" --lib --run-ignored only || code=1
  cargo nextest run "${workspace[@]}" "${targets[@]}" -- "${filter[@]}" || code=1
else
  echo "running the same tests with cargo test, which takes longer" >&2
  # One of them measures the memory of its process.
  [ "$*" = simulation ] || cargo test "${workspace[@]}" --lib --no-fail-fast -- --ignored --test-threads 1 || code=1
  cargo test "${workspace[@]}" --no-fail-fast "${targets[@]}" -- "${filter[@]}" || code=1
fi
if [ -s "$SKIPPED_TESTS" ]; then
  printf '\nSkipped, in whole or in part; the runner counts such tests as passed:\n'
  sort -u "$SKIPPED_TESTS"
fi
exit $code
