#!/usr/bin/env bash
# Records the profile for a profile-guided release on this host's architecture: it builds
# instrumented programs, and runs etcd-bench against them. Needs what release.sh needs, and `cc`.
# usage: packaging/train.sh DIRECTORY; then PGO=DIRECTORY packaging/release.sh
#
# The compiler optimizes code for size if the training has not run it, so the training is broad.
set -euo pipefail
profiles=$(realpath -m "${1:?usage: packaging/train.sh DIRECTORY}")
cd "$(dirname "$0")/.."
# shellcheck source=packaging/build.sh
. packaging/build.sh
case $(uname -m) in aarch64) arch=arm64 ;; *) arch=amd64 ;; esac
tools=$(release_tools)
export PATH=$tools/bin:$PATH
rustup component add llvm-tools >/dev/null 2>&1
mkdir -p "$profiles"

# The counters live in a mapped file, so they survive a kill. zig cannot link the profiler.
instrumentation="-Cprofile-generate -Cllvm-args=-runtime-counter-relocation -Clinker=cc"
compile $arch dist "$instrumentation $PGO_FLAGS" etcd etcdutl
cargo build --locked --release -p retcd-bench

work=$(realpath "$(mktemp -d "$target/training.XXXXXX")")
trap 'rm -rf "$work"' EXIT
server=$(realpath "$target/${triples[$arch]}/dist/etcd")
bench=$(realpath "$target/release/etcd-bench")
cd "$work"
export LLVM_PROFILE_FILE=$work/counters/%9m%c.profraw

train() { "$bench" compare --a "a=$server" --b "b=$server" --rounds 1 --duration 1s --keys 20000 "$@"; }
loads=(--run put=put --run get=range --run 'paced put=put --rate 2000' --run 'paced get=range --rate 2000')
train --heavy-batch 100 --skip 'at 300,at 8000,connections'
train --members 3 --client-tls --peer-tls "${loads[@]}"
train --members 3 --peer-tls --sync-delay 2ms --round-trip 2ms "${loads[@]}"
train --run 'JSON=gateway-put --conns 1 --clients 40'
# The omitted rows need root or a dynamically linked server.
"$bench" costs --b "retcd=$server" --size usual \
  --skip cold-get,pods/cold-get,pods/cold-start,empty-member,unwatched-put
"$bench" size --server "retcd=$server" --keys 300000 --baseline 1s

host=$(rustc -vV | sed -n 's/^host: //p')
"$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata" merge counters \
  --output "$profiles/$(profile_name $arch)"
