"""Procedures that administer a cluster and its data. They are built on the engine, which imports none of them.

- ``admin``: compaction, erasure and the statistics of methods on running nodes.
- ``backup``: backups, the log archive and recovery.
- ``bootstrap``: founds or joins a cluster when a node starts.
- ``data``: reads, exports, imports and repairs tables and timers.
- ``joining``: adds, replaces and removes nodes.
- ``pki``: the certificate authority.
"""
