#!/usr/bin/env bash
# Checks that a member keeps its data, its name and its flags when the packages of release.sh take the place of Debian's etcd-server, of a
# package with the files of Fedora's etcd, or of an earlier retcd; and that its data stays when packages are purged.
#
# Each case has a root of its own: an overlay over the one of this machine, which is not changed. Nothing is started by systemd, but the
# member runs with the variables, arguments, user and directory that the unit defines. Needs root, and apt for etcd-server and rpm.
# usage: packaging/check-replacement.sh DIRECTORY NFPM
set -euo pipefail
# The mounts go with their namespace.
[ -n "${OWN_MOUNTS:-}" ] || OWN_MOUNTS=yes exec unshare --mount --propagation private "$0" "$@"
packages=$(realpath "$1") nfpm=$(realpath "$2")
cd "$(dirname "$0")/.."
case $(uname -m) in aarch64) arch=arm64 ;; *) arch=amd64 ;; esac
work=$(mktemp -d)
server=
cleanup() {
  [ -z "$server" ] || kill -9 "$server" 2>/dev/null || true
  cd / && umount --lazy "$work" && rmdir "$work"
}
mount -t tmpfs replacement "$work"
trap cleanup EXIT

free_port() { python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])'; }
client=http://127.0.0.1:$(free_port) peer=http://127.0.0.1:$(free_port)

# quietly COMMAND...: shows what it prints only if it fails.
quietly() { "$@" >"$work/output" 2>&1 </dev/null || { cat "$work/output"; echo "failed: $*"; exit 1; }; }

# mount_root NAME LOWER: an overlay over the directories LOWER at $root.
mount_root() {
  root=$work/$1/root
  mkdir -p "$work/$1"/{root,upper,work}
  mount -t overlay overlay -o "lowerdir=$2,upperdir=$work/$1/upper,workdir=$work/$1/work" "$root"
  mount --bind /dev "$root/dev"
  mount --bind /proc "$root/proc"
  mkdir -p "$root/packages"
}
unmount_root() { umount --recursive "$root"; }
remove_root() { unmount_root && rm -rf "${root%/root}"; }

# build FORMAT NAME VERSION SETTINGS: a package with a unit that reads the file SETTINGS, and the files in $work/files.
build() {
  mkdir -p "$work/packages"
  printf '[Service]\nUser=etcd\nEnvironmentFile=-%s\nExecStart=/usr/bin/etcd\nWorkingDirectory=/var/lib/etcd\n' "$4" >"$work/unit"
  cat >"$work/nfpm.yaml" <<END
{name: $2, version: $3, arch: $arch, maintainer: nobody, description: for a test,
 scripts: {postinstall: packaging/postinstall.sh}, contents: [
  {src: "$work/unit", dst: /usr/lib/systemd/system/etcd.service}, {src: /bin/true, dst: /usr/bin/etcd},
  {src: "$work/settings", dst: $4, type: config|noreplace}]}
END
  quietly "$nfpm" package --config "$work/nfpm.yaml" --packager "$1" --target "$work/packages/$2-$3.$1"
}

# start NAME: the member of $root, as systemd would start it, but on free ports.
start() {
  chroot "$root" /bin/bash -s "$client" "$peer" "$1" >"$work/log" 2>&1 <<'END' &
    units=(/usr/lib/systemd/system/etcd.service)
    for file in /etc/systemd/system/etcd.service.d/*.conf; do [ ! -e "$file" ] || units+=("$file"); done
    # All values of a setting, without those before an empty one.
    setting() {
      cat "${units[@]}" | sed -n "s/^$1=//p" | sed "s/%H/$(hostname)/; s/%p/etcd/" |
        awk '/./ { all = all " " $0; next } { all = "" } END { print all }'
    }
    set -a
    eval "export $(setting Environment)"
    for file in $(setting EnvironmentFile); do [ ! -e "${file#-}" ] || . "${file#-}"; done
    ETCD_LISTEN_CLIENT_URLS=$1 ETCD_ADVERTISE_CLIENT_URLS=$1 ETCD_LISTEN_PEER_URLS=$2 ETCD_INITIAL_ADVERTISE_PEER_URLS=$2
    ETCD_INITIAL_CLUSTER=$3=$2
    eval "cd $(setting WorkingDirectory)"
    eval "exec setpriv --reuid $(setting User) --regid $(setting User) --clear-groups $(setting ExecStart)"
END
  server=$!
  local deadline=$((SECONDS + 60))
  until etcdctl endpoint health >/dev/null 2>&1; do
    if ! kill -0 $server 2>/dev/null || [ $SECONDS -gt $deadline ]; then
      tail -n 5 "$work/log"
      echo "$title: etcd has ended or does not answer"
      exit 1
    fi
  done
}
stop() { kill "$server" && wait "$server" || true; server=; }
etcdctl() { "$work/programs/usr/bin/etcdctl" --endpoints "$client" --command-timeout 10s "$@"; }

# expect WHAT VALUE COMMAND...: it prints VALUE.
expect() {
  local what=$1 value=$2 printed
  shift 2
  printed=$("$@") || true
  [ "$printed" = "$value" ] || { echo "$title: $what is '$printed', not '$value'"; exit 1; }
}
member_name() { etcdctl member list | cut -d, -f3 | xargs; }
arguments() { tr '\0' ' ' <"/proc/$server/cmdline"; }
variables() { grep -z '^ETCD_' "/proc/$server/environ" | sort -z | tr '\0' ' '; }
variable() { sed -zn "s/^$1=//p" "/proc/$server/environ" | tr -d '\0'; }

# replace TITLE PACKAGE NAME SETTINGS [BEFORE]: PACKAGE has a member called NAME after the command SETTINGS has edited what is in /etc;
# it is there again after the installation of retcd. The command BEFORE comes between the two. After an RPM's upgrade,
# the file with the settings, which $settings_file names, still takes effect.
replace() {
  local package=$2 name=$3 new arguments variables install purge
  title=$1
  mount_root "${title//[^A-Za-z0-9]/-}" "$work/base/upper:/"
  mount --bind "$packages" "$root/packages"
  cp "$package" "$root/tmp/"
  package=/tmp/$(basename "$package")
  if [ "${package##*.}" = deb ]; then
    new=$(cd "$packages" && echo retcd_*_$arch.deb)
    # As of an administrator who keeps an edited file.
    install=(dpkg --force-confold --install) purge=(dpkg --purge)
  else
    new=$(cd "$packages" && echo retcd-*."$(uname -m)".rpm)
    # The packages that it depends on are there, but not in its database.
    install=(rpm --dbpath /var/lib/rpm-of-the-test -U --nodeps) purge=(rpm --dbpath /var/lib/rpm-of-the-test -e)
  fi
  quietly chroot "$root" "${install[@]}" "$package"
  quietly chroot "$root" sh -ec "$4"
  # Debian's program may be older than the data that retcd opens.
  cp "$work/programs/usr/bin/etcd" "$root/usr/bin/etcd"
  start "$name"
  expect "the name at first" "$name" member_name
  arguments=$(arguments) variables=$(variables)
  quietly etcdctl put greeting "$title"
  stop

  quietly chroot "$root" sh -ec "${5:-:}"
  quietly chroot "$root" "${install[@]}" "/packages/$new"
  case $package in */etcd-server_*)
    quietly chroot "$root" "${purge[@]}" etcd-server
    quietly chroot "$root" test -L /etc/systemd/system/multi-user.target.wants/etcd.service
    ;;
  esac
  start "$name"
  expect "the value" "$title" etcdctl get greeting --print-value-only
  expect "the name" "$name" member_name
  expect "the command line" "$arguments" arguments
  if [ "${package##*.}" = rpm ]; then
    expect "the environment" "$variables" variables
    # Only here is an rpm to unpack it. check.sh has checked those of the Debian package.
    for notice in LICENSE licenses sbom.cdx.json; do quietly diff -r {"$work/programs","$root"}/usr/share/doc/retcd/$notice; done
    stop
    # The next upgrade changes nothing, either.
    quietly chroot "$root" "${install[@]}" --replacepkgs "/packages/$new"
    echo ETCD_MAX_TXN_OPS=333 >>"$root$settings_file"
    start "$name"
    expect "the value after another upgrade" "$title" etcdctl get greeting --print-value-only
    expect "a new setting in $settings_file" 333 variable ETCD_MAX_TXN_OPS
  fi
  stop

  quietly chroot "$root" "${purge[@]}" retcd
  [ -n "$(find "$root/var/lib/etcd" -path '*/member/snap/db')" ] || { echo "$title: purging retcd has removed the data"; exit 1; }
  [ ! -e "$root/etc/systemd/system/etcd.service.d/00-retcd.conf" ] || { echo "$title: purging retcd has left its drop-in"; exit 1; }
  remove_root
  echo "in place of $title: name and data are there, also after a purge"
}

mkdir "$work/programs"
dpkg-deb -x "$packages"/retcd_*_$arch.deb "$work/programs"

mount_root base /
cp -L /etc/resolv.conf "$root/etc/" 2>/dev/null || true
printf '#!/bin/sh\nexit 101\n' >"$root/usr/sbin/policy-rc.d"
chmod +x "$root/usr/sbin/policy-rc.d"
# Without the index of manual pages, which takes seconds after each command.
rm -f "$root/var/lib/man-db/auto-update"
quietly chroot "$root" sh -ec 'apt-get update; cd /tmp; apt-get download etcd-server
  command -v rpm || DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends rpm'
cp "$root"/tmp/etcd-server_*.deb "$work"
unmount_root

printf 'ETCD_NAME=default\nETCD_DATA_DIR=/var/lib/etcd/default\n' >"$work/settings"
for format in deb rpm; do build $format retcd 0.2.0 /etc/default/etcd; done
printf 'ETCD_NAME="default"\nETCD_DATA_DIR="/var/lib/etcd/default.etcd"\n' >"$work/settings"
build rpm etcd 3.6.0 /etc/etcd/etcd.conf
build rpm retcd 0.2.1 /etc/etcd/etcd.conf

# Flags from `systemctl edit`, and no settings.
flags='mkdir -p /etc/systemd/system/etcd.service.d
  printf "[Service]\nExecStart=\nExecStart=/usr/bin/etcd --name node-1 --data-dir data\n" >/etc/systemd/system/etcd.service.d/override.conf
  echo "#" >'
old=$work/packages/retcd-0.2.0 debian=("$work"/etcd-server_*.deb) fedora=$work/packages/etcd-3.6.0.rpm
replace "Debian's etcd-server" "${debian[0]}" "$(hostname)" :
replace "Debian's etcd-server with settings" "${debian[0]}" node-1 \
  'printf "ETCD_NAME=node-1\nETCD_DATA_DIR=/var/lib/etcd/data\nDAEMON_ARGS=\"--log-level warn --max-txn-ops=200\"\n" >>/etc/default/etcd'
replace "retcd 0.2.0 (deb)" "$old.deb" default :
replace "retcd 0.2.0 without settings (deb)" "$old.deb" default 'echo "#" >/etc/default/etcd'
replace "retcd 0.2.0 with flags (deb)" "$old.deb" node-1 "$flags/etc/default/etcd"
replace "retcd 0.2.0 that was removed (deb)" "$old.deb" default 'echo "#" >/etc/default/etcd' 'dpkg --remove retcd'

# Settings in a file that the earlier package does not read.
unread='mkdir -p /etc/etcd; printf "ETCD_NAME=other\nETCD_DATA_DIR=/var/lib/etcd/other\nETCD_SNAPSHOT_COUNT=77\n" >'
settings_file=/etc/etcd/etcd.conf
replace "Fedora's etcd" "$fedora" default :
replace "Fedora's etcd with settings" "$fedora" node-1 \
  'printf "ETCD_NAME=node-1\nETCD_DATA_DIR=/var/lib/etcd/data\n" >/etc/etcd/etcd.conf'
replace "Fedora's etcd without settings" "$fedora" default 'echo "#" >/etc/etcd/etcd.conf'
replace "Fedora's etcd with flags" "$fedora" node-1 "$flags/etc/etcd/etcd.conf"
replace "Fedora's etcd with an unread file" "$fedora" default "$unread/etc/default/etcd"
previous=$work/packages/retcd-0.2.1.rpm
replace "retcd 0.2.1 with settings (rpm)" "$previous" node-1 'echo ETCD_NAME=node-1 >/etc/etcd/etcd.conf'
replace "retcd 0.2.1 with an unread file (rpm)" "$previous" default "$unread/etc/default/etcd"
settings_file=/etc/default/etcd
replace "retcd 0.2.1 (rpm)" "$previous" default :
replace "retcd 0.2.0 (rpm)" "$old.rpm" default :
replace "retcd 0.2.0 with settings (rpm)" "$old.rpm" node-1 'printf "ETCD_NAME=node-1\nETCD_SNAPSHOT_COUNT=500\n" >/etc/default/etcd'
replace "retcd 0.2.0 without settings (rpm)" "$old.rpm" default 'rm /etc/default/etcd'
replace "retcd 0.2.0 with flags (rpm)" "$old.rpm" node-1 "$flags/etc/default/etcd"
replace "retcd 0.2.0 with an unread file (rpm)" "$old.rpm" default "$unread/etc/etcd/etcd.conf"
