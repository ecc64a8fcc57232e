# A member with a new address counts as active, and a silent name server costs no threads.
setup 3-members pods
reschedule hosts=0,1,2 names=working
reschedule hosts=1 names=silent
