"""The simulated surroundings of members and clients: time, disks, networks and processes."""
