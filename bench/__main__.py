"""Entry point of ``python -m bench``. Each benchmark is a subcommand."""

from replog.command_start import run_command

if __name__ == "__main__":
    run_command("bench.app")
