# shellcheck shell=bash
# Keeps compiled third-party crates in the cache. No output of this workspace's crates is kept, and
# Cargo still checks the fingerprint of everything that is restored.

dependencies_key() {
  echo "crates-$(compiler)-$({ grep '^checksum' Cargo.lock && cat Cargo.toml .cargo/config.toml; } | digest)"
}

restore_dependencies() {
  local entry
  entry=${cache_root:?}/$(dependencies_key)
  if [ -e "$entry/.complete" ] && [ ! -e target/debug ]; then
    mkdir -p target
    cp -a "$entry"/* target
  fi
}

# An entry takes gigabytes, so only the newest is kept.
save_dependencies() {
  local key
  key=$(dependencies_key)
  cached "$key" copy_dependencies >/dev/null
  find "$cache_root" -maxdepth 1 -name 'crates-*' ! -name "$key" ! -name "$key.lock" -exec rm -r {} +
}

# Cargo keeps all files of a package in one directory.
copy_dependencies() (
  cd target || exit
  find debug/build -mindepth 1 -maxdepth 1 ! -name retcd ! -name 'retcd-*' ! -name protobuf-build \
    -exec cp -a --parents -t "$1" {} +
)
