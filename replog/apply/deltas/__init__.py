"""Primary-backup replication: the leader runs a batch once, and the other replicas store what it changed.

docs/internals/running-once.md has the rules (L1 to L8).
"""
