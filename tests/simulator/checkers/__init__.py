"""Checkers for protocol invariants, sessions and linearizability."""
