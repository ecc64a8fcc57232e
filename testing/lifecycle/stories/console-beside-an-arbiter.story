# The console reaches an arbiter through its peers, with mutual TLS and users, also while a member is down.
setup 2-and-arbiter mtls auth
console host=0
fail host=0 by=kill
console host=1
