#!/usr/bin/env bash
# Checks what release.sh has built for this machine's processor: archive, Debian package and image each serve a put and a get where
# nothing else is installed, not even a shell; the archive's documents have no broken links; systemd accepts the units, and Kubernetes'
# schemas the manifests; the image has the tag that installers need, and its programs follow the steps of etcd's operator; a member survives
# that the packages replace others. Needs root, for chroot.
# usage: packaging/check.sh [DIRECTORY]
set -euo pipefail
cd "$(dirname "$0")/.."
packages=$(realpath "${1:-${CARGO_TARGET_DIR:-target}/packages}")
# The caller's settings are not those of these servers, and etcdctl warns of variables that it does not know.
unset "${!ETCDCTL_@}"
case $(uname -m) in aarch64) arch=arm64 ;; *) arch=amd64 ;; esac
work=$(mktemp -d)
server=
cleanup() { [ -z "$server" ] || kill -9 "$server" 2>/dev/null || true; rm -rf "$work"; }
trap cleanup EXIT

free_port() { python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])'; }

# serve WHAT ROOT DIRECTORY-OF-PROGRAMS: a put and a get, with ROOT as the whole file system.
serve() {
  local client peer begun
  client=127.0.0.1:$(free_port) peer=http://127.0.0.1:$(free_port)
  mkdir -p "$2/tmp"
  begun=$(date +%s%N)
  ETCD_DATA_DIR=/tmp/data ETCD_LISTEN_CLIENT_URLS=http://$client ETCD_ADVERTISE_CLIENT_URLS=http://$client ETCD_LISTEN_PEER_URLS=$peer \
    ETCD_INITIAL_ADVERTISE_PEER_URLS=$peer ETCD_INITIAL_CLUSTER=default=$peer chroot "$2" "$3/etcd" >"$work/log" 2>&1 &
  server=$!
  until chroot "$2" "$3/etcdctl" --endpoints "$client" put greeting hello >/dev/null 2>&1; do
    kill -0 $server 2>/dev/null || { tail "$work/log"; echo "$1: etcd has ended"; exit 1; }
  done
  [ "$(chroot "$2" "$3/etcdctl" --endpoints "$client" get greeting --print-value-only)" = hello ]
  echo "$1: first put after $((($(date +%s%N) - begun) / 1000000)) ms"
  kill $server
  wait $server || true
  server=
}

# check_links DIRECTORY: its documents link to files that are there, or to source code.
check_links() {
  local document link broken=0
  while IFS=: read -r document link; do
    link=${link#](} link=${link%[)#]}
    case $link in *crates/* | *testing/* | *proto/*) continue ;; esac
    [ -e "$(dirname "$document")/$link" ] || { echo "${document#"$1"/}: the link $link leads nowhere"; broken=1; }
  done < <(grep -roE --include='*.md' '\]\([^]):#]+[)#]' "$1")
  return $broken
}

(cd "$packages" && sha256sum --quiet -c SHA256SUMS)
for manifest in packaging/kubernetes/*.yaml; do
  "${CARGO_TARGET_DIR:-target}/tools/bin/kubernetes-validate" --strict "$manifest"
done

name=$(basename "$packages"/retcd-*-linux-$arch.tar.gz .tar.gz)
mkdir "$work/archive"
tar xzf "$packages/$name.tar.gz" -C "$work/archive"
check_links "$work/archive/$name"
serve archive "$work/archive" "/$name"

mkdir "$work/package"
dpkg-deb -x "$packages"/retcd_*_$arch.deb "$work/package"
check_links "$work/package/usr/share/doc/retcd"
serve "Debian package" "$work/package" /usr/bin
if command -v systemd-analyze >/dev/null; then
  # What the units name beside the programs of the package.
  mkdir -p "$work/package/bin" "$work/package/usr/lib/systemd/system"
  for program in /bin/sh /usr/bin/find; do cp -L $program "$work/package$program"; done
  cp /usr/lib/systemd/system/*.target "$work/package/usr/lib/systemd/system/"
  systemd-analyze verify --man=no --root="$work/package" etcd.service etcd-backup.service etcd-backup.timer
  echo "systemd accepts the units"
fi

mkdir "$work/image" "$work/layers"
# Each file by its exact name, as crane reads them.
unpack_image() { tar xf "$packages/$name-image.tar" -C "$work/image" "$@"; }
manifest() { python3 -c 'import json, sys; print(*json.load(sys.stdin)[0][sys.argv[1]], sep="\n")' "$1" <"$work/image/manifest.json"; }
unpack_image manifest.json
for layer in $(manifest Layers); do
  unpack_image "$layer"
  tar xf "$work/image/$layer" -C "$work/layers"
done
serve image "$work/layers" /usr/local/bin
versions=$(chroot "$work/layers" /usr/local/bin/etcd --version)
tag=retcd:$(awk '/^etcd Version:/ { etcd = $3 } /^retcd:/ { print etcd "-retcd." $2 }' <<<"$versions")
grep -qxF "$tag" <<<"$(manifest RepoTags)" || { echo "image: the tag $tag is missing"; exit 1; }
PROGRAMS=$work/layers/usr/local/bin packaging/check-operator.sh

packaging/check-replacement.sh "$packages" "${CARGO_TARGET_DIR:-target}/tools/bin/nfpm"
