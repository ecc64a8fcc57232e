# A host that joins leaves the CORRUPT alarm alone.
setup 3-members
raise-alarm
add kind=observer by=join
