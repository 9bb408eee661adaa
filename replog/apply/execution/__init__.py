"""Runs the state machine's commands, so that their results depend only on the log."""
