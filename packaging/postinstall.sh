#!/bin/sh
# After an installation or an upgrade, by dpkg or rpm: the user and the directories of the service.
set -e
getent group etcd >/dev/null || groupadd --system etcd
getent passwd etcd >/dev/null ||
  useradd --system --gid etcd --home-dir /var/lib/etcd --no-create-home --shell /usr/sbin/nologin etcd
for dir in /var/lib/etcd /var/backups/etcd; do
  [ -d "$dir" ] || install -d -o etcd -g etcd -m 0700 "$dir"
done

# From preinstall.sh.
for settings in /etc/default/etcd /etc/etcd/etcd.conf; do
  [ ! -e $settings.kept ] || mv $settings.kept $settings
done

if [ "$1" = configure ]; then
  # The distribution's package has its unit in /lib, which is a link to /usr/lib. dpkg does not see that both are one file, and removes
  # it with that package.
  [ -e /usr/lib/systemd/system/etcd.service ] || cp -p /usr/share/retcd/etcd.service /usr/lib/systemd/system/etcd.service
  # A package that was replaced is still there to be purged, by `apt purge '~c'` without its name. Its script would then remove
  # /var/lib/etcd with the data of this member, its user, and the link that starts it. No field of a package prevents that.
  for package in etcd etcd-server; do
    if [ "$(dpkg-query -W -f '${db:Status-Status}' $package 2>/dev/null)" = config-files ]; then
      rm -f "${DPKG_ADMINDIR:-/var/lib/dpkg}/info/$package.postrm"
    fi
  done
fi

# The administrator starts the service. A running one keeps its program until it is restarted.
if [ -d /run/systemd/system ]; then systemctl daemon-reload || true; fi
