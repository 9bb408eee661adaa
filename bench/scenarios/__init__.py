"""Benchmarks that do something to a cluster under load: failover, membership changes, backups and long runs."""
