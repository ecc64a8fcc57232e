# shellcheck shell=bash
# The compilation of a release's static programs, for release.sh and train.sh. A profile fits only
# a build with the same compiler, version, target and settings, so both scripts compile here.

# shellcheck source=packaging/tools.sh
. packaging/tools.sh

declare -A triples=([amd64]=x86_64-unknown-linux-musl [arm64]=aarch64-unknown-linux-musl)
VERSION=$(sed -n '/^\[workspace.package\]/,/^$/s/^version = "\(.*\)"/\1/p' Cargo.toml)
target=${CARGO_TARGET_DIR:-$PWD/target}

# Value profiles are written only at a normal exit, and the benchmarks kill their servers.
# shellcheck disable=SC2034
PGO_FLAGS=-Cllvm-args=-disable-vp

# profile_name ARCH
profile_name() { echo "retcd-$VERSION-linux-$1.profdata"; }

# compile ARCH CARGO-PROFILE RUSTFLAGS PROGRAM...: needs the release tools on the PATH.
compile() {
  local triple=${triples[$1]} programs=("${@:4}")
  rustup target add "$triple" >/dev/null 2>&1
  # Paths of this machine and the time of the build do not belong into the programs.
  local homes="${CARGO_HOME:-$HOME/.cargo}=/cargo"
  local c_flags="-ffile-prefix-map=$homes -ffile-prefix-map=$target=/target -Wno-builtin-macro-redefined -D__DATE__=\"\" -D__TIME__=\"\""
  RUSTFLAGS="--remap-path-prefix=$homes --remap-path-prefix=$PWD=/retcd $3" CFLAGS=$c_flags \
    cargo zigbuild --locked --profile "$2" --target "$triple" "${programs[@]/#/--bin=}"
}
