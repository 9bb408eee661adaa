"""``replog submit``: submit commands to the cluster's state machine and print the replies."""

from collections.abc import Sequence
from contextlib import aclosing
from typing import Annotated, Any

from cyclopts import Parameter
lazy import trio

from replog.cli.inputs import payloads
from replog.cli.inputs.payloads import Hex, Lines, fields
from replog.cli.kit.exit_codes import ExitCode
from replog.cli.kit.options import DEV_ENDPOINTS, AsJson, Endpoints, Timeout
from replog.cli.kit.printing import reporting_result
from replog.cli.kit.runner import is_trouble, trouble_of
from replog.cli.views.reply_printer import ReplyPrinter
from replog.errors import CommandFailed, Lacking, ReplogError
lazy from replog.client import Client, Receipt, connect

_NAME = "replog submit"


def submit(
    command: Annotated[str | None, Parameter(metavar="COMMAND")] = None,
    /,
    *,
    hex: Hex = False,
    lines: Lines = False,
    endpoints: Endpoints = DEV_ENDPOINTS,
    timeout: Timeout = 10.0,
    json: AsJson = False,
) -> int:
    """Submit a command to the state machine, and print its reply once it is committed.

    Without COMMAND, the command is read from standard input. Put -- before one that starts with a dash, as in `replog
    submit -- -5`. A reply that is not printable text is shown as 0x and hex digits. Each command is applied exactly
    once, even across retries and leader changes. Running `replog submit` again submits a new command.

    Example: `replog submit "put a=1"`

    Args:
        command: The command, sent as UTF-8.
        hex: Treat COMMAND, standard input and replies as hexadecimal.
        lines: Submit each line of standard input as a command, in order, and print one reply (or JSON object) per line.
            Commands that fail in the state machine are reported on stderr and do not stop the others.
    """
    printer = ReplyPrinter(is_hex=hex, is_json=json, is_many=lines)
    if lines:
        payloads.check_no_word(command)
        return trio.run(_submit_lines, endpoints, timeout, printer)
    return trio.run(_submit, endpoints, payloads.single(command, is_hex=hex), timeout, printer)


async def _submit(endpoints: tuple[str, ...], payload: bytes, timeout_s: float, printer: ReplyPrinter) -> int:
    async with connect(endpoints, name=_NAME) as client:
        _print_results(printer, [await client.submit(payload, timeout=timeout_s)])
    return ExitCode.OK


async def _submit_lines(endpoints: tuple[str, ...], timeout_s: float, printer: ReplyPrinter) -> int:
    async with connect(endpoints, name=_NAME) as client, aclosing(payloads.lines(is_hex=printer.is_hex)) as groups:
        try:
            async for group in groups:
                await _submit_group(client, group, timeout_s, printer)
        except Exception as error:
            if not printer.count or not is_trouble(error):
                raise
            text, step, _ = trouble_of(error)
            lack = Lacking(f"{text}, after the first {printer.count:,} lines were done.")
            lack.add_note(step)
            lack.exit_code = ExitCode.OUTCOME_UNKNOWN
            raise lack from error
    return printer.exit_code


async def _submit_group(client: Client, group: Sequence[bytes], timeout_s: float, printer: ReplyPrinter) -> None:
    """Submit commands together and print their replies. An error gets a note that says which lines were applied."""
    results: Sequence[Any]
    try:
        results = await client.submit_many(group, timeout=timeout_s)
    except CommandFailed as error:
        results = error.results
    except ReplogError as error:
        first = printer.count + 1
        _print_results(printer, error.results)
        error.add_note(
            f"lines {first:,} to {first + len(group) - 1:,} were sent together: those with a reply above were applied, "
            "and this error concerns the others. No later line was sent."
        )
        if printer.count and error.exit_code == ExitCode.UNREACHABLE:  # that code would claim that nothing was applied
            error.exit_code = ExitCode.OUTCOME_UNKNOWN
        raise
    _print_results(printer, results)


def _print_results(printer: ReplyPrinter, results: Sequence[Receipt | CommandFailed | None]) -> None:
    """Print the commands' ``results`` in order, stopping at the first None (a command whose outcome is unknown)."""
    for result in results:
        if result is None:
            return
        place = {"slot": result.slot, "offset": result.offset}
        if isinstance(result, CommandFailed):
            with reporting_result("the command failed and changed nothing"):
                printer.print_failure(result.text, place, f" (slot {result.slot})")
        else:
            with reporting_result("the command was applied"):
                printer.print_reply(result.reply, place | fields(result.reply))
