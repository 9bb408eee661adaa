"""The shop's command and query handlers."""
