# The arbiter has no vote before --replace-after, so the second failure ends the quorum.
setup 3-members join mtls replace-after
add kind=voter by=join
fail host=1 by=kill
add kind=arbiter by=join
fail host=0 by=pause
