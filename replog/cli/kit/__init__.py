"""Building blocks for command-line programs: exit codes, common options, output and logging.

The ``replog``, ``shop`` and ``bench`` commands share this package, which is not public. ``run`` converts
exceptions to an error message and an exit code. ``Endpoints`` and ``AsJson`` declare options that behave the same in
every command. ``print_json`` and ``print_table`` write to stdout, and ``print_note`` writes to stderr.
``read_text`` and ``read_lines`` read the files that users write, and ``is_error_value`` and the constants
beside it describe what spreadsheets write into them.
"""

from replog.support.file_status import exists, is_file
from replog.support.spreadsheet_cells import (
    ERROR_VALUE,
    FORMULA_START,
    NULL_WORDS,
    ROUNDED_NUMBER,
    SEPARATORS,
    is_error_value,
)
from replog.support.text_file_decoding import SAVE_OR_NAME_ENCODING, TextError, read_lines, read_text

from .completion import Shell, print_completion
from .exit_codes import ExitCode
from .files import fsync_file
from .logging_setup import LogFormat, LogLevel, configure_logging
from .options import (
    DEV_ENDPOINTS,
    AsJson,
    Endpoints,
    LogFormatOption,
    LogLevelOption,
    Seconds,
    Timeout,
    WholeNumber,
    parse_endpoints,
    parse_whole,
)
from .printing import (
    new_table,
    print_json,
    print_line,
    print_note,
    print_table,
    print_text,
    reporting_result,
    shell_command,
    stderr_console,
    stdout_console,
)
from .runner import add_command, disable_core_dumps, new_app, run, tune_gc
from .signals import stopped_by_signals

__all__ = [
    "DEV_ENDPOINTS",
    "ERROR_VALUE",
    "FORMULA_START",
    "NULL_WORDS",
    "ROUNDED_NUMBER",
    "SAVE_OR_NAME_ENCODING",
    "SEPARATORS",
    "AsJson",
    "Endpoints",
    "ExitCode",
    "LogFormat",
    "LogFormatOption",
    "LogLevel",
    "LogLevelOption",
    "Seconds",
    "Shell",
    "TextError",
    "Timeout",
    "WholeNumber",
    "add_command",
    "configure_logging",
    "disable_core_dumps",
    "exists",
    "fsync_file",
    "is_error_value",
    "is_file",
    "new_app",
    "new_table",
    "parse_endpoints",
    "parse_whole",
    "print_completion",
    "print_json",
    "print_line",
    "print_note",
    "print_table",
    "print_text",
    "read_lines",
    "read_text",
    "reporting_result",
    "run",
    "shell_command",
    "stderr_console",
    "stdout_console",
    "stopped_by_signals",
    "tune_gc",
]
