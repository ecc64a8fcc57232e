# A host that joins ends the CORRUPT alarm.
setup 3-members
raise-alarm
add kind=observer by=join
