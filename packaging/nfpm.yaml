# The Debian package and the RPM; release.sh sets the variables.
name: retcd
arch: ${ARCH}
platform: linux
version: ${VERSION}
section: database
priority: optional
maintainer: The retcd authors
license: Apache-2.0
description: |-
  Distributed, consistent key-value store, compatible with etcd
  The server etcd and its tools etcdctl and etcdutl, for clients and
  clusters of etcd 3.
provides: [etcd, etcd-server, etcd-client]
conflicts: [etcd, etcd-server, etcd-client]
replaces: [etcd, etcd-server, etcd-client]
overrides:
  deb:
    depends: [passwd]
  rpm:
    depends: [shadow-utils]
scripts:
  preinstall: packaging/preinstall.sh
  postinstall: packaging/postinstall.sh
  preremove: packaging/preremove.sh
  postremove: packaging/postremove.sh
contents:
  - {src: "${TREE}/etcd", dst: /usr/bin/etcd, expand: true}
  - {src: "${TREE}/etcdctl", dst: /usr/bin/etcdctl, expand: true}
  - {src: "${TREE}/etcdutl", dst: /usr/bin/etcdutl, expand: true}
  - {src: "${TREE}/man/*.gz", dst: /usr/share/man/man1, expand: true}
  # Settings are where the distributions' own packages have them, so that dpkg and rpm keep an edited file of theirs.
  - {src: packaging/etcd.default, dst: /etc/default/etcd, type: config|noreplace, packager: deb}
  - {src: packaging/systemd/etcd.service, dst: /usr/lib/systemd/system/etcd.service, packager: deb}
  # For postinstall.sh.
  - {src: packaging/systemd/etcd.service, dst: /usr/share/retcd/etcd.service, packager: deb}
  - {src: packaging/etcd.conf, dst: /etc/etcd/etcd.conf, type: config|noreplace, packager: rpm}
  - {src: packaging/etcd.default-rpm, dst: /etc/default/etcd, type: config|noreplace, packager: rpm}
  - {src: "${RPM_UNIT}", dst: /usr/lib/systemd/system/etcd.service, expand: true, packager: rpm}
  - {src: packaging/systemd/etcd-backup.service, dst: /usr/lib/systemd/system/etcd-backup.service}
  - {src: packaging/systemd/etcd-backup.timer, dst: /usr/lib/systemd/system/etcd-backup.timer}
  - {src: "${TREE}/completions/etcdctl.bash", dst: /usr/share/bash-completion/completions/etcdctl, expand: true}
  - {src: "${TREE}/completions/etcdutl.bash", dst: /usr/share/bash-completion/completions/etcdutl, expand: true}
  - {src: "${TREE}/completions/etcdctl.zsh", dst: /usr/share/zsh/site-functions/_etcdctl, expand: true}
  - {src: "${TREE}/completions/etcdutl.zsh", dst: /usr/share/zsh/site-functions/_etcdutl, expand: true}
  - {src: "${TREE}/completions/etcdctl.fish", dst: /usr/share/fish/vendor_completions.d/etcdctl.fish, expand: true}
  - {src: "${TREE}/completions/etcdutl.fish", dst: /usr/share/fish/vendor_completions.d/etcdutl.fish, expand: true}
  - {src: LICENSE, dst: /usr/share/doc/retcd/copyright}
  - {src: LICENSE, dst: /usr/share/doc/retcd/LICENSE}
  - {src: "${TREE}/licenses", dst: /usr/share/doc/retcd/licenses, type: tree, expand: true}
  - {src: "${TREE}/sbom.cdx.json", dst: /usr/share/doc/retcd/sbom.cdx.json, expand: true}
  - {src: "${TREE}/*.md", dst: /usr/share/doc/retcd, expand: true}
  - {src: "${TREE}/docs", dst: /usr/share/doc/retcd/docs, type: tree, expand: true}
  - {src: "${TREE}/interop", dst: /usr/share/doc/retcd/interop, type: tree, expand: true}
  - {src: "${TREE}/packaging", dst: /usr/share/doc/retcd/packaging, type: tree, expand: true}
  - {src: "${TREE}/Procfile", dst: /usr/share/doc/retcd/Procfile, expand: true}
