#!/usr/bin/env bash
# Checks the licenses of all crates against deny.toml, and their advisories if RustSec's database can be fetched.
# Also checks that the publishable crates carry the license text. Compiles nothing.
# usage: packaging/check-dependencies.sh
#
# Needs cargo-deny; see tools.sh.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=packaging/tools.sh
. packaging/tools.sh
provide cargo-deny=0.19.0 cargo-deny

for crate in api client; do
  files=$(cargo package --list --allow-dirty --locked --package "retcd-$crate")
  if ! grep -qx LICENSE <<<"$files" || ! cmp -s LICENSE "crates/$crate/LICENSE"; then
    echo "retcd-$crate lacks the license text: link crates/$crate/LICENSE to ../../LICENSE and add it to 'include'" >&2
    exit 1
  fi
done

cargo-deny --locked --workspace check licenses sources
if report=$(GIT_TERMINAL_PROMPT=0 timeout 20 cargo-deny fetch db 2>&1); then
  cargo-deny --locked --workspace check --disable-fetch advisories
else
  echo "${report:-no answer within 20 seconds}"
  echo "skipped: advisories, because RustSec's database cannot be fetched" | tee -a "${SKIPPED_TESTS:-/dev/null}"
fi
