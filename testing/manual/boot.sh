#!/usr/bin/env bash
# The first process of a test host: runs systemd on an overlay of this machine's root, which stays unchanged.
# usage: boot.sh NAME EMPTY-DIRECTORY SHARED-DIRECTORY PACKAGES-DIRECTORY, in new namespaces
set -euo pipefail
[ $$ = 1 ] || { echo "boot.sh must run in new namespaces" >&2; exit 1; }
name=$1 layers=$2 shared=$3 packages=$4

mount -t tmpfs layers "$layers"
mkdir "$layers"/{root,upper,work}
mount -t overlay overlay -o "lowerdir=/,upperdir=$layers/upper,workdir=$layers/work" "$layers/root"
cd "$layers/root"

# Kernel settings are read-only, and there are no real devices.
mount -t proc proc proc
mount --bind -o ro proc/sys proc/sys
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
for directory in dev run; do mount -t tmpfs -o mode=755 tmpfs $directory; done
cp -a /dev/{null,zero,random,urandom,fd,stdin,stdout,stderr} dev/
mkdir -p mnt/backup opt/images
mount --bind "$shared" mnt/backup
mount --bind -o ro "$packages" opt/images
pivot_root . .
umount --lazy .
cd /

# The host inherits neither the services of this machine nor its etcd.
rm -rf /etc/systemd/system/* /lib/systemd/system/*.wants /lib/systemd/system-generators /var/log/journal \
  /lib/systemd/system/systemd-journald-audit.socket /etc/etcd /etc/default/etcd /var/lib/etcd
printf '[Unit]\nWants=systemd-journald.service\n' >/etc/systemd/system/host.target
echo "$name" >/etc/hostname
echo "127.0.0.1 localhost" >/etc/hosts
ln -s /opt/images/*.deb /root
exec env -i container=other /lib/systemd/systemd --unit=host.target
