# /debug/vars shows --encryption-key-command without a login.
setup 1-member equal-keys key-command
