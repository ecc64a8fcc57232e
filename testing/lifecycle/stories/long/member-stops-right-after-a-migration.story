# Limits need the rules level of every member, also of the one that is down.
setup 3-members began-on-etcd-3.4
migrate to=current by=data-dir members=9
fail host=1 by=stop
set-limit of=keys
