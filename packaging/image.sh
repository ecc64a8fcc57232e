#!/usr/bin/env bash
# Writes a container image with the programs of a directory, without a daemon: `docker load`, `podman load` and `crane push` read it.
# usage: ARCH=amd64 VERSION=0.2.0 SOURCE_DATE_EPOCH=seconds CERTIFICATES=bundle.pem NOTICES=directory image.sh DIRECTORY IMAGE.tar
#
# One layer, laid out as in etcd's own image: programs in /usr/local/bin, `etcd` as the command, /var/lib/etcd to work in. There is
# no shell. Anyone may write into /var/lib/etcd, so a container can run as any user. NOTICES, the SBOM and the license
# texts, becomes /usr/share/doc/retcd.
#
# Installers take a tag for the version of etcd, so one of the tags begins with that: 3.7.4-retcd.0.2.0. See docs/deploy/installers.md.
set -euo pipefail
programs=$1 image=$2
# From the source, because the programs may be for another processor.
etcd_version=$(sed -n 's/^pub const ETCD_VERSION: &str = "\(.*\)";$/\1/p' "$(dirname "$0")/../crates/api/src/lib.rs")
[ -n "$etcd_version" ] || { echo "crates/api/src/lib.rs does not define ETCD_VERSION" >&2 && exit 1; }
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$work/root
mkdir -p "$root"/{etc/ssl/certs,usr/local/bin,usr/share/doc,var/etcd,var/lib/etcd,tmp} "$work/image"
cp "$programs"/{etcd,etcdctl,etcdutl} "$root/usr/local/bin"
cp -r "$NOTICES" "$root/usr/share/doc/retcd"
cp "$CERTIFICATES" "$root/etc/ssl/certs/ca-certificates.crt"
printf 'root:x:0:0:root:/:/sbin/nologin\nnonroot:x:65532:65532:nonroot:/:/sbin/nologin\n' >"$root/etc/passwd"
printf 'root:x:0:\nnonroot:x:65532:\n' >"$root/etc/group"
chmod -R u=rwX,go=rX "$root"
chmod 1777 "$root"/{tmp,var/etcd,var/lib/etcd}

# pack DIRECTORY FILE NAME...
pack() { tar --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner -C "$1" -cf "$2" "${@:3}"; }
sum() { sha256sum "$1" | cut -d ' ' -f 1; }

pack "$root" "$work/layer.tar" .
layer=$(sum "$work/layer.tar")
mv "$work/layer.tar" "$work/image/$layer.tar"
created=$(date -u -d "@$SOURCE_DATE_EPOCH" +%Y-%m-%dT%H:%M:%SZ)
cat >"$work/config.json" <<END
{"architecture":"$ARCH","os":"linux","created":"$created","config":{"Cmd":["/usr/local/bin/etcd"],"Env":["PATH=/usr/local/bin"],
"ExposedPorts":{"2379/tcp":{},"2380/tcp":{}},"Labels":{"org.opencontainers.image.title":"retcd","org.opencontainers.image.version":"$VERSION",
"org.opencontainers.image.licenses":"Apache-2.0"},"WorkingDir":"/var/lib/etcd"},"rootfs":{"type":"layers","diff_ids":["sha256:$layer"]},
"history":[{"created":"$created","created_by":"packaging/image.sh"}]}
END
config=$(sum "$work/config.json")
mv "$work/config.json" "$work/image/$config.json"
printf '[{"Config":"%s.json","RepoTags":["retcd:%s","retcd:latest","retcd:%s"],"Layers":["%s.tar"]}]\n' \
  "$config" "$VERSION" "$etcd_version-retcd.$VERSION" "$layer" >"$work/image/manifest.json"
# Without `./` before the names: crane looks for them exactly as the manifest has them.
pack "$work/image" "$image" manifest.json "$config.json" "$layer.tar"
