#!/usr/bin/env bash
# Pushes the image and the chart that release.sh has built:
#
#     REGISTRY/retcd:VERSION                 the image
#     REGISTRY/etcd:3.7.4-retcd.VERSION      the same image, with the name and the tag that installers need (docs/deploy/installers.md)
#     REGISTRY/charts/retcd:VERSION          the chart, with REGISTRY as its default for image.registry
#
# usage: packaging/push.sh [--plain-http] REGISTRY [DIRECTORY]
#
# REGISTRY is a host with an optional path. Log in first, with `docker login` or `crane auth login`. Needs crane and helm; see tools.sh.
set -euo pipefail
fail() { echo "$1" >&2 && exit "${2:-1}"; }

crane_options=() helm_options=()
if [ "${1:-}" = --plain-http ]; then
  crane_options=(--insecure) helm_options=(--plain-http)
  shift
fi
[[ $# = [12] && $1 != -* ]] || fail "usage: packaging/push.sh [--plain-http] REGISTRY [DIRECTORY]" 2
registry=${1%/}
# Tools take a name without a dot or a port for an account at Docker Hub.
[[ $registry =~ ^([A-Za-z0-9.-]+(:[0-9]+)?|\[[0-9a-f:]+\]:[0-9]+)(/[a-z0-9]+([._-]+[a-z0-9]+)*)*$ && ${registry%%/*} = *[.:]* ]] ||
  fail "'$1' is not a registry: write HOST[:PORT][/PATH], with a dot in the host or with a port, and with the path in lower case" 2
packages=${2:+$(realpath -m "$2")}
cd "$(dirname "$0")/.."
packages=${packages:-$(realpath -m "${CARGO_TARGET_DIR:-target}/packages")}

[ -f "$packages/SHA256SUMS" ] || fail "$packages has no complete release: run packaging/release.sh"
version=$(sed -n 's/^[0-9a-f]*  retcd-\(.*\)\.tgz$/\1/p' "$packages/SHA256SUMS")
[ -n "$version" ] || fail "the release in $packages has no chart: run packaging/release.sh"
image=retcd-$version-image.tar chart=retcd-$version.tgz
(cd "$packages" && grep -F -e "  $image" -e "  $chart" SHA256SUMS | sha256sum --quiet -c) || fail "the release in $packages is damaged"

# shellcheck source=packaging/tools.sh
. packaging/tools.sh
provide_crane
provide_helm

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/image"
tar xf "$packages/$image" -C "$work/image"
tar xzf "$packages/$chart" -C "$work"
digest=$(sed -n 's/^  image-digest: //p' "$work/retcd/Chart.yaml")
installer_tag=$(sed -n 's/.*"retcd.installer-tag": "\([^"]*\)".*/\1/p' "$work/image/index.json")
sed -i "/^image:/,/^[a-z]/s|^  registry: .*|  registry: \"$registry\"|" "$work/retcd/values.yaml"
helm package "$work/retcd" --destination "$work" >/dev/null

# The image goes first, so that no chart names an image that is not there.
for name in "$registry/retcd:$version" "$registry/etcd:$installer_tag"; do
  crane "${crane_options[@]}" push "$work/image" "$name" >/dev/null
  pushed=$(crane "${crane_options[@]}" digest "$name")
  [ "$pushed" = "$digest" ] || fail "$name has the digest $pushed, but the chart is pinned to $digest"
  echo "pushed $name@$digest"
done
helm push "${helm_options[@]}" "$work/$chart" "oci://$registry/charts" >&2
echo "pushed $registry/charts/retcd:$version; install it with:"
echo "  helm install etcd oci://$registry/charts/retcd --version $version --set fullnameOverride=etcd,auth.client.secureTransport=true --wait${helm_options[*]/#/ }"
