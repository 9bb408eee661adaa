"""Bring a lagging replica up to date from a peer's log or snapshot."""
