#!/usr/bin/env bash
# Checks the licenses of all crates against deny.toml, and their advisories if RustSec's database can be fetched. Compiles nothing.
# usage: packaging/check-dependencies.sh
#
# Needs cargo-deny; see tools.sh.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=packaging/tools.sh
. packaging/tools.sh
provide cargo-deny=0.19.0 cargo-deny

cargo-deny --locked --workspace check licenses sources
if report=$(GIT_TERMINAL_PROMPT=0 timeout 20 cargo-deny fetch db 2>&1); then
  cargo-deny --locked --workspace check --disable-fetch advisories
else
  echo "${report:-no answer within 20 seconds}"
  echo "skipped: advisories, because RustSec's database cannot be fetched" | tee -a "${SKIPPED_TESTS:-/dev/null}"
fi
