"""Detects nondeterministic calls in commands, and data that a state machine keeps in its own attributes."""
