"""One simulated node process and its simulated disk, peer and client I/O."""
