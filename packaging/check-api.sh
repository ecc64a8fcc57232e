#!/usr/bin/env bash
# Compares the API of the public crates with that of a release, by default the last one. Fails if a program that was written for the
# release may no longer compile, or if a new public type is not `#[non_exhaustive]`.
# usage: packaging/check-api.sh [COMMIT]
#
# Compares only signatures. `cargo test-system last_release::programs` runs the release's programs.
#
# The first run compiles two tools into the cache. Both read rustdoc's JSON, whose format changes with the compiler: after
# an update of Rust, they may need newer versions.
set -euo pipefail
cd "$(dirname "$0")/.."
CRATES=(retcd-api retcd-client retcd)
TOOLS=(cargo-semver-checks@0.51.0 cargo-public-api@0.52.0)
# shellcheck source=packaging/cache.sh
. packaging/cache.sh
work=$(realpath -m "${CARGO_TARGET_DIR:-target}/api")

install_tools() {
  # Optimization would take longer than it saves.
  CARGO_PROFILE_DEV_DEBUG=0 CARGO_INCREMENTAL=0 cargo install --quiet --locked --root "$1" --target-dir "$1/build" \
    --debug --config 'profile.dev.package."*".opt-level=0' "${TOOLS[@]}" && rm -r "$1/build"
}
tools=$(cached "api-tools-$(digest <<<"${TOOLS[*]}")" install_tools)
PATH=$tools/bin:$PATH
release=$(git rev-parse --verify "${1:-$(cat packaging/last-release)}^{commit}")

# JSON is an unstable output. Only rustdoc gets the variable that unlocks it, since build scripts also react to it.
mkdir -p "$work"
cat >"$work/rustdoc" <<'END'
#!/bin/sh
RUSTC_BOOTSTRAP=1 exec rustdoc "$@"
END
chmod +x "$work/rustdoc"

# document SOURCE DESTINATION: writes the JSON of each public crate that the source has. Nothing is linked, so C is not compiled.
document() {
  local crate packages=()
  for crate in "${CRATES[@]}"; do
    if grep -qxF "name = \"$crate\"" "$1"/crates/*/Cargo.toml; then packages+=(--package "$crate"); fi
  done
  # Cargo compares modification times, so it could take one source's output for the other's.
  rm -rf "$work/build/doc" "$work"/build/debug/build/retcd* "$2"
  (cd "$1" && env -u PROTOC CC=true AR=true RUSTDOC="$work/rustdoc" \
    RUSTDOCFLAGS="-Z unstable-options --output-format json --cap-lints allow" \
    cargo doc --quiet --locked --lib --no-deps --all-features --target-dir "$work/build" "${packages[@]}") &&
    mv "$work/build/doc" "$2"
}

document_release() {
  mkdir "$1/source" && git archive "$release" | tar x -m -C "$1/source" &&
    document "$1/source" "$1/json" && rm -r "$1/source"
}
old=$(cached "api-${release:0:12}-$(compiler)" document_release)
new=$work/current
document . "$new"

failed=()
for file in "$old"/json/*.json; do
  crate=$(basename "$file" .json)
  echo "-- $crate"
  # No raise of the version excuses a break.
  cargo-semver-checks semver-checks --release-type minor --baseline-rustdoc "$file" --current-rustdoc "$new/$crate.json" ||
    failed+=("$crate breaks semantic versioning")
  # cargo-semver-checks does not compare the types of arguments, results and fields.
  differences=$(cargo-public-api --omit blanket-impls diff "$file" "$new/$crate.json")
  # A type may gain an auto trait, and so lose its negative implementation. Programs cannot name `Freeze`.
  if grep '^-' <<<"$differences" | grep -vE '^-impl(<.*>)? (!|core::marker::Freeze )'; then
    failed+=("$crate has changed or lost the signatures above")
  fi
  if sed -n '/^Added items/,$p' <<<"$differences" | grep -E '^\+(#\[[^]]*\] )*pub (struct|enum) ' | grep -vF '#[non_exhaustive]'; then
    failed+=("$crate has new types that are not #[non_exhaustive]")
  fi
done
[ ${#failed[@]} = 0 ] || { printf 'compared with %s:\n' "${release:0:7}" && printf '  %s\n' "${failed[@]}" && exit 1; }
echo "programs that were written for ${release:0:7} still compile"
