"""The consensus core: Multi-Paxos with a stable leader, as a sans-IO state machine.

Where to start reading:

- ``replica``: the entry point. ``Replica.on_message`` dispatches every message, and ``effects`` defines the output.
  ``status`` defines the value that monitoring reads.
- An Accept is handled by ``Acceptor.on_accept`` in ``replication/acceptor.py``. The leader counts the votes in
  ``replication/proposer.py``.
- A dead leader is detected by heartbeat rounds in ``leader/election.py``, or by its closed connection.
  ``leader/failure_detector.py`` keeps a slow leader from being taken for a dead one.
- ``catch_up`` brings a lagging replica up to date, ``reconfiguration`` changes the membership, and ``shared`` holds the
  state that all roles read.
- A retried command can be chosen twice. The session table in ``replog/apply/sessions/session_table.py`` makes it run
  only once.

In Raft's terms, a slot is a log index, a ballot is a term, and chosen means committed. Rule numbers such as P1 and M3
refer to docs/internals/protocol.md and docs/internals/reconfiguration.md.

This package does no I/O, reads no clock, writes no log messages and has no randomness of its own. It imports only
attrs, msgspec and I/O-free standard modules, which ``tests/repository/test_architecture.py`` checks.
"""
