"""The subcommands of ``python -m bench``, one per module."""
