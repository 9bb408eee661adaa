"""The ``replog`` command. It parses arguments and prints results; the logic belongs in the library."""

from __future__ import annotations

from typing import Any, NoReturn

from replog.command_start import run_command

_CLI_KIT_ALIASES = (
    "AsJson", "Endpoints", "ExitCode", "LogFormat", "LogFormatOption", "LogLevel", "LogLevelOption", "Timeout",
    "add_command", "configure_logging", "new_app", "new_table", "note", "parse_endpoints", "print_json", "print_table",
    "print_text", "run", "stderr_console", "stdout_console",
)  # fmt: skip

__all__ = ["main", *_CLI_KIT_ALIASES]


def main() -> NoReturn:
    """Run the ``replog`` command and exit. This is the console script's entry point."""
    run_command("replog.cli.app")


def __getattr__(name: str) -> Any:
    """Provide aliases for the names of ``replog.cli_kit``.

    The import is lazy, because ``run_command`` must run before any dependency is imported.
    """
    if name in _CLI_KIT_ALIASES:
        from replog import cli_kit

        return getattr(cli_kit, name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
