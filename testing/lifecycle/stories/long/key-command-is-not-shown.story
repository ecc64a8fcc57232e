# No page shows the key command.
setup 1-member equal-keys key-command
