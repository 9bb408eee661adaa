"""``replog query``: send read-only queries to the cluster's state machine."""

from contextlib import aclosing
from typing import Annotated

from cyclopts import Parameter
lazy import trio

from replog.cli.inputs import payloads
from replog.cli.inputs.arguments import consistency_of
from replog.cli.inputs.payloads import Hex, Lines, fields, shown
from replog.cli.kit.exit_codes import ExitCode
from replog.cli.kit.options import DEV_ENDPOINTS, AsJson, Endpoints, Timeout
from replog.cli.kit.printing import print_json, print_line, print_note
from replog.errors import CommandFailed, ReplogError
lazy from replog.client import Consistency, connect


def query(
    request: Annotated[str | None, Parameter(metavar="REQUEST")] = None,
    /,
    *,
    stale: Annotated[bool, Parameter(name="--stale", negative=(), show_default=False)] = False,
    hex: Hex = False,
    lines: Lines = False,
    endpoints: Endpoints = DEV_ENDPOINTS,
    timeout: Timeout = 10.0,
    json: AsJson = False,
) -> int:
    """Query the state machine and print its reply.

    Without REQUEST, the request is read from standard input. Pass "" for an empty request, and put -- before one that
    starts with a dash. A reply that is not printable text is shown as 0x and hex digits.

    Example: `replog query "get a" --stale`

    Args:
        request: The query, sent as UTF-8.
        stale: Read from the first node that responds, which may lag. By default, reads are linearizable.
        hex: Treat REQUEST, standard input and replies as hexadecimal.
        lines: Send each line of standard input as a query, and print one reply (or JSON object) per line. Queries that
            fail in the state machine are reported on stderr and do not stop the others.
    """
    consistency: Consistency = consistency_of(stale=stale)
    printer = _Printer(is_hex=hex, is_json=json, is_many=lines)
    if lines:
        payloads.check_no_word(request)
    words = None if lines else [payloads.single(request, is_hex=hex)]
    trio.run(_query, endpoints, words, consistency, timeout, printer)
    return ExitCode.REFUSED if printer.failed_count else ExitCode.OK


class _Printer:
    """Prints query replies as text, hex or JSON, and counts queries and failures."""

    def __init__(self, *, is_hex: bool, is_json: bool, is_many: bool) -> None:
        self.is_hex = is_hex
        self._is_json = is_json
        self.is_many = is_many
        self.count = 0
        self.failed_count = 0

    def print(self, reply: bytes, applied_through: int) -> None:
        if self._is_json:
            print_json({**fields(reply), "applied_through": applied_through}, is_line=self.is_many)
        else:
            print_line(shown(reply, is_hex=self.is_hex))

    def print_failed(self, error: CommandFailed) -> None:
        self.failed_count += 1
        if self._is_json:
            print_json({"failed": error.text}, is_line=True)
        print_note(("failed:", "bold red"), f" line {self.count}: {error.text}")


async def _query(
    endpoints: tuple[str, ...], words: list[bytes] | None, consistency: Consistency, timeout_s: float, printer: _Printer
) -> None:
    """Send the queries in ``words``, or one query per line of standard input if ``words`` is None."""
    async with connect(endpoints, name="replog query") as client:

        async def ask(requests: list[bytes]) -> None:
            for request in requests:
                printer.count += 1
                try:
                    answer = await client.read(request, consistency=consistency, timeout=timeout_s)
                except ReplogError as error:
                    if not printer.is_many:
                        raise
                    if not isinstance(error, CommandFailed):
                        error.add_note(f"line {printer.count:,} was not answered, and no later line was sent.")
                        raise
                    printer.print_failed(error)
                else:
                    printer.print(answer.reply, answer.applied_through)

        if words is not None:
            await ask(words)
            return
        async with aclosing(payloads.lines(is_hex=printer.is_hex)) as groups:
            async for group in groups:
                await ask(group)
