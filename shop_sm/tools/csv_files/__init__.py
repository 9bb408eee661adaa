"""Convert between merchants' CSV files and the shop's commands. Nothing here talks to a cluster."""
