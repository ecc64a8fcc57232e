#!/bin/sh
# After the package was removed: purging it (dpkg) or erasing it (rpm, which says 0) takes the settings.
# The data, the backups and their user stay.
set -e
case "$1" in purge | 0) ;; *) exit 0 ;; esac
rm -f /etc/systemd/system/etcd.service.d/00-retcd.conf
rmdir --ignore-fail-on-non-empty /etc/systemd/system/etcd.service.d 2>/dev/null || true
