"""The client protocol as state machines, without sockets or a clock (sans-IO)."""
