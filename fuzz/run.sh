#!/usr/bin/env bash
# Builds the fuzzer and runs each named decoder, or all of them, under a memory cap.
#
#   fuzz/run.sh SECONDS [DECODER...]
set -euo pipefail
cd "$(dirname "$0")"

seconds=${1:?usage: fuzz/run.sh SECONDS [DECODER...]}
shift

if [[ -z ${FUZZER:-} ]]; then
  flags=-Cpasses=sancov-module
  for option in level=4 inline-8bit-counters pc-table trace-compares; do
    flags+=" -Cllvm-args=-sanitizer-coverage-$option"
  done
  # Use the dependency versions that ship. An explicit target keeps the flags from build scripts.
  cp ../Cargo.lock .
  host=$(rustc --print host-tuple)
  RUSTFLAGS=$flags cargo build --target "$host" --target-dir target
  FUZZER=target/$host/debug/decoders
fi

decoders=("$@")
if (($# == 0)); then
  read -ra decoders < <(DECODER='' "$FUZZER" 2>&1 | sed 's/.*: //')
fi

status=0
for decoder in "${decoders[@]}"; do
  mkdir -p "corpus/$decoder" artifacts
  log=artifacts/$decoder.log
  if DECODER=$decoder "$FUZZER" "corpus/$decoder" -max_total_time="$seconds" -timeout=20 \
    -rss_limit_mb=1024 -malloc_limit_mb=512 -close_fd_mask=1 \
    -artifact_prefix="artifacts/$decoder-" 2>"$log"; then
    echo "$decoder: $(tail -n 1 "$log")"
  else
    echo "$decoder: FAILED, see fuzz/$log"
    status=1
  fi
done
exit $status
