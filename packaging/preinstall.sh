#!/bin/sh
# Before the files are unpacked, by dpkg or rpm: the member of an earlier package keeps its settings.
#
# The unit of retcd 0.2.0 sets no variables and reads only /etc/default/etcd, which both are about to replace unless it was edited.
# The RPMs of Fedora and of retcd 0.2.1 read only /etc/etcd/etcd.conf. This RPM reads both.
set -e
unit=/usr/lib/systemd/system/etcd.service settings=/etc/default/etcd conf=/etc/etcd/etcd.conf
drop_in=/etc/systemd/system/etcd.service.d/00-retcd.conf
variable() { [ ! -e $settings ] || sed -n "s/^[[:space:]]*$1=[\"']\{0,1\}\([^\"']*\).*/\1/p" $settings | tail -n 1; }

reads() { grep -qsx "EnvironmentFile=-\{0,1\}$1" $unit; }
# A unit of the administrator's own names what it needs.
has_own_unit() { [ -e /etc/systemd/system/etcd.service ]; }

# read_only FILE OTHER: OTHER is there, but has had no effect so far. It must not change the member now.
read_only() {
  if has_own_unit; then return; fi
  mkdir -p "${drop_in%/*}"
  printf '# %s was not read before an upgrade. Delete this file to read it, too.\n[Service]\nEnvironmentFile=\nEnvironmentFile=-%s\n' \
    "$2" "$1" >$drop_in
  echo "retcd: etcd still reads $1 and ignores $2; see $drop_in." >&2
}

# rpm has already decided which settings it writes. postinstall.sh puts the files named *.kept in their place.
keep_rpm_settings() {
  if reads $settings && ! reads $conf; then
    [ ! -e $settings ] || cp -p $settings $settings.kept
    [ -z "$(variable DAEMON_ARGS)" ] || echo "retcd: etcd now gets the DAEMON_ARGS in $settings. Check them before you restart it." >&2
    if [ -e $conf ]; then
      read_only $settings $conf
    else
      # The packaged file would set a name and a data directory.
      mkdir -p "${conf%/*}"
      echo "# The settings of this member are in $settings, which takes precedence over this file." >$conf.kept
    fi
  elif reads $conf && ! reads $settings && [ -e $settings ]; then
    read_only $conf $settings
  fi
}

case "$1" in
  # rpm passes the number of installed versions.
  [0-9]*)
    keep_rpm_settings
    exit 0
    ;;
  upgrade) if [ ! -e $unit ] || grep -q '^Environment=ETCD_DATA_DIR=' $unit; then exit 0; fi ;;
  # After a removal, dpkg knows the version whose settings are still there.
  install) if [ -z "$2" ] || dpkg --compare-versions "$2" ge 0.2.1; then exit 0; fi ;;
  *) exit 0 ;;
esac

if has_own_unit; then exit 0; fi
name=$(variable ETCD_NAME)
directory=$(variable ETCD_DATA_DIR)
used=${directory:-${name:-default}.etcd}
case "$used" in /*) ;; *) used=/var/lib/etcd/$used ;; esac
# The data of Debian's etcd-server, and none of retcd: the unit of this package finds it.
if [ ! -d "$used/member" ] && [ -d /var/lib/etcd/default/member ]; then exit 0; fi
if [ -n "$(variable DAEMON_ARGS)" ]; then
  echo "retcd: etcd now gets the DAEMON_ARGS in $settings. Check them before you restart it; its data is in $used." >&2
fi
mkdir -p "${drop_in%/*}"
{
  echo "# The name and the data directory from before an upgrade; without them, the program's defaults. $settings takes precedence."
  echo "[Service]"
  echo "Environment="
  echo "Environment=DAEMON_ARGS="
  for pair in "ETCD_NAME=$name" "ETCD_DATA_DIR=$directory"; do
    [ -z "${pair#*=}" ] || echo "Environment=\"$pair\"" | sed 's/%/%%/g'
  done
} >$drop_in
