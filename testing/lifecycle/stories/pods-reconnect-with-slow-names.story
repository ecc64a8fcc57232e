# With peer certificates, both ends of a connection need the name server.
setup 3-members pods mtls
reschedule hosts=1,2 names=slow
