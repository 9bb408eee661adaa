"""A node's status report, metrics and health checks."""
