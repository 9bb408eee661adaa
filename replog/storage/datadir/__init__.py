"""A node's data directory: formatting, locking, identity, inspection and migration. Start with ``layout``."""
