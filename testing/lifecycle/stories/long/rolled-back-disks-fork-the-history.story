# Neither a restored voter nor a host that missed a rollback serves its own history.
setup 3-members observer mtls backup
restore-one host=1
roll-back-disks except=observer
roll-back-disks except=voter
rehearse to=newest copied=false
