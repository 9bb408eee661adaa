"""Formats what the commands print: status tables, log entries, rows and progress."""
