"""Requests to individual nodes, and the cluster health report."""
