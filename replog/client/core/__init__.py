"""The client protocol as state machines, without sockets or a clock (sans-IO).

Start with ``session``, which explains why a retried command runs once: it keeps its sequence number, and the replicas
deduplicate by that number. ``protocol`` combines the session with ``reads`` and ``connection_state``.
"""
