#!/usr/bin/env bash
# Builds what a release consists of into target/packages, which it empties first. For each processor: static programs for Linux in an
# archive, their debug information apart, a Debian package, an RPM, a container image, and SBOMs. For all: one multi-architecture image,
# the chart pinned to it, and SHA256SUMS. push.sh pushes that image and the chart.
# usage: [PROFILE=dist] [SIGN=command] packaging/release.sh [amd64|arm64 ...]
#
# SIGN is called with the path of SHA256SUMS, as `SIGN='gpg --detach-sign --armor'`.
# The same commit and the same tools give the same files. Needs rustup, Go, and Python 3.15 with pip; the rest is fetched from their
# registries into the cache.
set -euo pipefail
cd "$(dirname "$0")/.."
export PROFILE=${PROFILE:-dist} LC_ALL=C TZ=UTC PYTHONDONTWRITEBYTECODE=1
umask 022
[ $# -gt 0 ] || set -- amd64 arm64
declare -A triples=([amd64]=x86_64-unknown-linux-musl [arm64]=aarch64-unknown-linux-musl)
for ARCH; do
  [[ $ARCH && ${triples[$ARCH]:-} ]] || { echo "unknown processor: $ARCH; amd64 and arm64 are built" >&2 && exit 2; }
done
# The image's digest must not depend on the order of the arguments.
mapfile -t architectures < <(printf '%s\n' "$@" | sort -u)

VERSION=$(sed -n '/^\[workspace.package\]/,/^$/s/^version = "\(.*\)"/\1/p' Cargo.toml)
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || stat -c %Y Cargo.toml)}
export VERSION SOURCE_DATE_EPOCH
for field in version appVersion; do
  grep -qxF "$field: $VERSION" packaging/helm/retcd/Chart.yaml || { echo "set $field in the chart's Chart.yaml to $VERSION" >&2 && exit 1; }
done
target=${CARGO_TARGET_DIR:-$PWD/target}
packages=$target/packages
rm -rf "$packages" "$target/package"
mkdir -p "$packages"

# shellcheck source=packaging/tools.sh
. packaging/tools.sh
tools=$(release_tools)
export PATH=$tools/bin:$PATH
CERTIFICATES=$("$tools/bin/python" -m certifi)
export CERTIFICATES

# That of rustc, which knows all processors.
objcopy() {
  local rust
  rust=$(rustc --print sysroot)
  LD_LIBRARY_PATH=$rust/lib "$rust/lib/rustlib/$(rustc -vV | sed -n 's/^host: //p')/bin/rust-objcopy" "$@"
}

# archive DIRECTORY NAME...: prints an archive that depends on nothing but the content.
archive() { tar --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner -C "$1" -cf - "${@:2}"; }
# pack FILE DIRECTORY
pack() { archive "$(dirname "$2")" "$(basename "$2")" | gzip -9n >"$1"; }

images=()
for ARCH in "${architectures[@]}"; do
  triple=${triples[$ARCH]}
  # Before the build, because a missing license text ends the release.
  notices=$target/package/notices-$ARCH
  "$tools/bin/python" packaging/notices/write.py programs "$triple" "$notices"

  rustup target add "$triple" >/dev/null 2>&1
  # Paths of this machine and the time of the build do not belong into the programs.
  homes="${CARGO_HOME:-$HOME/.cargo}=/cargo"
  c_flags="-ffile-prefix-map=$homes -ffile-prefix-map=$target=/target -Wno-builtin-macro-redefined -D__DATE__=\"\" -D__TIME__=\"\""
  RUSTFLAGS="--remap-path-prefix=$homes --remap-path-prefix=$PWD=/retcd" CFLAGS=$c_flags \
    cargo zigbuild --locked --profile "$PROFILE" --target "$triple" --bin etcd --bin etcdctl --bin etcdutl

  name=retcd-$VERSION-linux-$ARCH
  tree=$target/package/$name debug=$target/package/$name-debug
  mkdir -p "$tree/man" "$tree/completions" "$debug"
  for program in etcd etcdctl etcdutl; do
    built=$target/$triple/${PROFILE/#dev/debug}/$program
    objcopy --only-keep-debug "$built" "$debug/$program.debug"
    objcopy --strip-all "$built" "$tree/$program"
    chmod 755 "$tree/$program"
  done
  for page in docs/man/*.1; do gzip -9nc "$page" >"$tree/man/$(basename "$page").gz"; done
  # The scripts ask the program for the words, so those of this machine's processor serve all.
  for program in etcdctl etcdutl; do
    for shell in bash zsh fish; do
      sed "s/PROGRAM/$program/g" crates/base/command-line/src/completion/$shell.* >"$tree/completions/$program.$shell"
    done
  done
  # The documents, and what they link to except source code.
  cp -r --parents ./*.md Procfile docs interop/README.md packaging/compose.yaml \
    packaging/kubernetes packaging/helm/retcd "$tree"
  rm -r "$tree/docs/man"
  for directory in "$tree" "$debug"; do cp -r "$notices/programs/." "$directory"; done
  pack "$packages/$name.tar.gz" "$tree"
  pack "$packages/$name-debug.tar.gz" "$debug"

  # Fedora's unit sets no variables: its settings name them, and what is not there are the defaults of the program. The file of retcd
  # 0.2.0 is read second, so it takes precedence.
  sed '/^# As with Debian/d; /^Environment=ETCD_/d; /^EnvironmentFile=/i EnvironmentFile=-/etc/etcd/etcd.conf' \
    packaging/systemd/etcd.service >"$target/package/etcd.service"
  export ARCH TREE=$tree RPM_UNIT=$target/package/etcd.service
  for packager in deb rpm; do
    # Errors are on its standard output, too.
    output=$(nfpm package --config packaging/nfpm.yaml --packager $packager --target "$packages") || { echo "$output" >&2 && exit 1; }
  done
  NOTICES=$notices/image packaging/image.sh "$tree" "$packages/$name-image.tar"
  images+=("$packages/$name-image.tar")
  cp "$notices/programs/sbom.cdx.json" "$packages/$name.cdx.json"
  cp "$notices/image/sbom.cdx.json" "$packages/$name-image.cdx.json"
done

layout=$target/package/image
digest=$("$tools/bin/python" packaging/image_index.py "$layout" "${images[@]}")
archive "$layout" oci-layout index.json manifest.json blobs >"$packages/retcd-$VERSION-image.tar"

# Not `helm package`, whose archives differ from run to run.
chart=$target/package/retcd
cp -r packaging/helm/retcd "$chart"
sed -i "/^annotations:/a\\  image-digest: $digest" "$chart/Chart.yaml"
"$tools/bin/python" packaging/notices/write.py chart "$digest" "$chart"
pack "$packages/retcd-$VERSION.tgz" "$chart"
cp "$chart/sbom.cdx.json" "$packages/retcd-$VERSION-chart.cdx.json"

(cd "$packages" && find . -maxdepth 1 -type f ! -name 'SHA256SUMS*' -printf '%P\n' | sort | xargs sha256sum >SHA256SUMS && cat SHA256SUMS)
[ -z "${SIGN:-}" ] || $SIGN "$packages/SHA256SUMS"
