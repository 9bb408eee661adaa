"""The ``shop`` command."""

from typing import NoReturn

from replog.command_start import run_command


def main() -> NoReturn:
    """Entry point of the ``shop`` command."""
    run_command("shop_sm.cli.app")
