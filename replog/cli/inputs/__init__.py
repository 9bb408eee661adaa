"""Turns a command's arguments and streams into values: payloads, calls, backup files and state machines."""
