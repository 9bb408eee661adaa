"""Run the ``replog`` command as ``python -m replog``."""

from .command_start import run_command

run_command("replog.cli.app")
