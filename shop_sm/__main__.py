"""``python -m shop_sm``: the same as the ``shop`` command."""

from replog.command_start import run_command

if __name__ == "__main__":
    run_command("shop_sm.cli.app")
