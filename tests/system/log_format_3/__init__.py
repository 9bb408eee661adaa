"""Migration of the first release's data directories."""
