"""Commands that read, write, back up and restore data."""
