"""A node's admin listener: HTTP for probes, metrics and people, beside the replica and never in its way."""
