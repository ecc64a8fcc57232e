# A prefix is restored through a context, with mutual TLS and users, also while a member hangs.
setup 3-members mtls auth
restore-prefix host=0
fail host=1 by=pause
restore-prefix host=0
