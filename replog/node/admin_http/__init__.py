"""A node's HTTP listener for health probes, Prometheus metrics and the status page."""
