# Distant members with every setting are upgraded and rolled back.
setup 3-members mtls auth different-keys compression limits slow-links began-on-last-release truncated-log
requests count=100
migrate to=current by=data-dir members=9
rotate-keys
migrate to=last-release by=data-dir members=9
