# Keys of the v2 API are dropped without a refusal or a warning.
setup 1-member began-on-etcd-3.5 v2-keys
migrate to=current by=data-dir members=1
