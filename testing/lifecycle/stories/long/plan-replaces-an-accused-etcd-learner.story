# No hash can confirm the data of an etcd learner, so the alarm ends only after its replacement.
seed 165863015
setup 3-members mixed learner auth different-keys compression corrupt-check began-on-etcd-3.6
incident fault=false-alarm host=3 and=nothing other=3 access=flags endpoints=all
