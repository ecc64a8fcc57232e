#!/usr/bin/env bash
# Stands in for a kubelet: runs the command of etcd's static pod, and restarts it with a delay when
# the manifest changes. The image NAME is the directory /opt/images/NAME.
running='' pid=''
while sleep 1; do
  wanted=$(cat /etc/kubernetes/manifests/* 2>/dev/null)
  if [ "$wanted" = "$running" ] && kill -0 "$pid" 2>/dev/null; then continue; fi
  [ -z "$pid" ] || { kill "$pid"; wait "$pid"; }
  running=$wanted pid=''
  [ -n "$wanted" ] || continue
  mapfile -t command < <(sed -n '/command:/,/image:/s/^    - //p' <<<"$wanted")
  env -i "PATH=/opt/images/$(sed -n 's/^ *image: //p' <<<"$wanted")/usr/bin" "${command[@]}" &
  pid=$!
done
