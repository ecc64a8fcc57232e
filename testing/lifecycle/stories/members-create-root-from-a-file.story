# Distant members that start together enable authentication by themselves.
setup 3-members join mtls auth auth-file slow-links
