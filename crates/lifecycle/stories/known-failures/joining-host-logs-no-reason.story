# A joining host that cannot reach the advertised peer URL logs no warning.
setup 3-members join
restore from=snapshot onto=defaults
