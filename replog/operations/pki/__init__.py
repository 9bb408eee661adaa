"""A certificate authority (CA) that issues node and client certificates."""
