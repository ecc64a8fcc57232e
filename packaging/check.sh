#!/usr/bin/env bash
# Checks what release.sh has built. For each processor: the programs are for that processor, and every artifact has its SBOM and license
# texts. push.sh fills a registry on loopback, whose chart names the pushed image. For this machine's processor: archive, Debian package
# and image each serve a put and a get where nothing else is installed, not even a shell; the documents have no broken links; systemd
# accepts the units, and Kubernetes' schemas the manifests; the programs follow the steps of etcd's operator; a member survives that the
# packages replace others. Needs root, for chroot.
# usage: packaging/check.sh [DIRECTORY]
set -euo pipefail
cd "$(dirname "$0")/.."
packages=$(realpath "${1:-${CARGO_TARGET_DIR:-target}/packages}")
# The caller's settings are not those of these servers, and etcdctl warns of variables that it does not know.
unset "${!ETCDCTL_@}"
case $(uname -m) in aarch64) arch=arm64 ;; *) arch=amd64 ;; esac
# shellcheck source=packaging/tools.sh
. packaging/tools.sh
provide_checkers
provide_crane
provide_helm

work=$(mktemp -d)
server='' registry_server=''
cleanup() {
  [ -z "$server" ] || kill -9 "$server" 2>/dev/null || true
  [ -z "$registry_server" ] || kill "$registry_server" 2>/dev/null || true
  rm -rf "$work"
}
trap cleanup EXIT
# The caller's logins and caches stay untouched.
export DOCKER_CONFIG=$work/docker HELM_CONFIG_HOME=$work/helm HELM_CACHE_HOME=$work/helm

fail() { echo "$1" && exit 1; }
# expect WHAT EXPECTED ACTUAL
expect() { [ "$3" = "$2" ] || fail "$1: expected '$2', found '$3'"; }
# json EXPRESSION: prints the items of a Python expression over `it`, the JSON on the standard input.
json() { python3 -c "import json, sys; it = json.load(sys.stdin); print(*($1), sep='\\n')"; }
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
    case $link in *crates/* | *fuzz/* | *testing/* | *proto/*) continue ;; esac
    [ -e "$(dirname "$document")/$link" ] || { echo "${document#"$1"/}: the link $link leads nowhere"; broken=1; }
  done < <(grep -roE --include='*.md' '\]\([^]):# ]+[)#]' "$1")
  return $broken
}

# check_contents programs|image ARCH DIRECTORY-OF-PROGRAMS DIRECTORY-OF-NOTICES
check_contents() {
  local program sbom=$packages/retcd-$version-linux-$2
  local -A elf_machines=([amd64]=62 [arm64]=183)
  for program in "$3"/{etcd,etcdctl,etcdutl}; do
    expect "the ELF machine of $program" "${elf_machines[$2]}" "$(od -An -tu2 -j18 -N2 "$program" | xargs)"
  done
  python packaging/notices/check.py "$1" "$4" "$3"/{etcd,etcdctl,etcdutl}
  [ "$1" = programs ] || sbom+=-image
  cmp "$4/sbom.cdx.json" "$sbom.cdx.json"
}

# unpack ARCH: checks its artifacts, and leaves them in $work/ARCH.
unpack() {
  local name=retcd-$version-linux-$1 into=$work/$1 layer
  mkdir -p "$into"/{archive,package,image,pulled}
  tar xzf "$packages/$name.tar.gz" -C "$into/archive"
  check_contents programs "$1" "$into/archive/$name" "$into/archive/$name"
  dpkg-deb -x "$packages"/retcd_*_"$1".deb "$into/package"
  check_contents programs "$1" "$into/package/usr/bin" "$into/package/usr/share/doc/retcd"
  # Each file by its exact name, as crane reads them.
  for layer in $(tar xOf "$packages/$name-image.tar" manifest.json | json 'it[0]["Layers"]'); do
    tar xOf "$packages/$name-image.tar" "$layer" | tar x -C "$into/image"
  done
  check_contents image "$1" "$into/image/usr/local/bin" "$into/image/usr/share/doc/retcd"
  crane export --platform "linux/$1" "$registry/retcd@$digest" - | tar x -C "$into/pulled"
  diff -r "$into/image" "$into/pulled"
  echo "$1: programs, SBOMs and license texts are in the archive, the Debian package and the images"
}

client_tls=--set=auth.client.secureTransport=true

# chart_images ARGUMENT...: the images in what the pushed chart renders.
chart_images() {
  helm template etcd "oci://$registry/charts/retcd" --version "$version" --plain-http "$client_tls" "$@" 2>"$work/helm.log" |
    sed -n 's/^ *image: "\(.*\)"$/\1/p' | sort -u || cat "$work/helm.log"
}

shellcheck --external-sources packaging/*.sh
python_files=(packaging/*.py packaging/notices/*.py)
ruff check --config packaging/helm/pyproject.toml --config 'src = ["packaging/notices"]' --no-cache --quiet "${python_files[@]}"
ruff format --config packaging/helm/pyproject.toml --no-cache --quiet --diff "${python_files[@]}"
mypy --config-file packaging/helm/pyproject.toml "${python_files[@]}"
for manifest in packaging/kubernetes/*.yaml; do kubernetes-validate --strict "$manifest"; done

(cd "$packages" && sha256sum --quiet -c SHA256SUMS)
version=$(sed -n 's/^[0-9a-f]*  retcd-\(.*\)\.tgz$/\1/p' "$packages/SHA256SUMS")
expect "files of other versions in SHA256SUMS" "" "$(grep -vF -e "-$version" -e "_${version}_" "$packages/SHA256SUMS")"
mapfile -t built < <(sed -n 's/.*-linux-\([a-z0-9]*\)\.tar\.gz$/\1/p' "$packages/SHA256SUMS")
[[ " ${built[*]} " = *" $arch "* ]] || fail "the release has nothing for $arch, this machine's processor"

address=127.0.0.1:$(free_port)
registry=$address/team
crane registry serve --address "$address" >"$work/registry.log" 2>&1 &
registry_server=$!
until crane catalog "$address" >/dev/null 2>&1; do
  kill -0 $registry_server 2>/dev/null || { cat "$work/registry.log"; fail "the registry has ended"; }
done
packaging/push.sh --plain-http "$registry" "$packages" 2>"$work/push.log" || { cat "$work/push.log"; fail "push.sh has failed"; }
digest=$(crane digest "$registry/retcd:$version")
expect "the digest in the image's file" "$digest" \
  "$(tar xOf "$packages/retcd-$version-image.tar" index.json | json 'entry["digest"] for entry in it["manifests"]')"
expect "the architectures in the index" "${built[*]}" \
  "$(crane manifest "$registry/retcd@$digest" | json 'entry["platform"]["architecture"] for entry in it["manifests"]' | xargs)"
crane validate --remote "$registry/retcd@$digest"

expect "the chart's image" "$registry/retcd@$digest" "$(chart_images)"
expect "the chart's image in a mirror" "mirror/retcd@$digest" "$(chart_images --set image.registry=mirror)"
expect "the chart's image with a tag" "$registry/retcd:other" "$(chart_images --set image.tag=other)"
tar xzf "$packages/retcd-$version.tgz" -C "$work"
python packaging/notices/check.py chart "$work/retcd"
expect "the chart's SBOM" "pkg:oci/retcd@${digest/:/%3A}" "$(json 'part["purl"] for part in it["components"]' <"$work/retcd/sbom.cdx.json")"
expect "the image of the chart's file" "retcd@$digest" \
  "$(helm template "$packages/retcd-$version.tgz" "$client_tls" | sed -n 's/^ *image: "\(.*\)"$/\1/p' | sort -u)"
echo "the pushed chart names the pushed image, whose index lists ${built[*]}"

for each in "${built[@]}"; do unpack "$each"; done
name=retcd-$version-linux-$arch
mv "$work/$arch"/* "$work"

check_links "$work/archive/$name"
serve archive "$work/archive" "/$name"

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

serve image "$work/pulled" /usr/local/bin
tag=$(chroot "$work/pulled" /usr/local/bin/etcd --version | awk '/^etcd Version:/ { etcd = $3 } /^retcd:/ { print etcd "-retcd." $2 }')
expect "the image for installers" "$digest" "$(crane digest "$registry/etcd:$tag")"
tags=$(tar xOf "$packages/$name-image.tar" manifest.json | json 'it[0]["RepoTags"]')
grep -qxF "retcd:$tag" <<<"$tags" || fail "image: the tag retcd:$tag is missing"
PROGRAMS=$work/pulled/usr/local/bin packaging/check-operator.sh

packaging/check-replacement.sh "$packages" "$(release_tools)/bin/nfpm"
