"""``replog query``: questions to the cluster's state machine from the command line."""

from __future__ import annotations

from contextlib import aclosing
from typing import TYPE_CHECKING, Annotated

from cyclopts import Parameter

from replog.cli.support.payloads import Hex, Lines
from replog.cli_kit.exit_codes import ExitCode
from replog.cli_kit.options import DEV_ENDPOINTS, AsJson, Endpoints, Timeout
from replog.errors import CommandFailed, ReplogError

if TYPE_CHECKING:
    from replog.client import Consistency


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
    """Ask the state machine, and print its answer.

    Without REQUEST standard input is the request; "" is the empty one. One that begins with a dash stands
    behind --. An answer that is no printable text is shown as 0x and hexadecimal digits.

    Parameters
    ----------
    request
        What the state machine is asked, as UTF-8.
    stale
        Ask the first node that answers for what it has applied; otherwise the answer knows everything acknowledged
        before.
    hex
        REQUEST, standard input and answers are hexadecimal.
    lines
        Each line of standard input is a request; one answer a line, and with --json one object a line. Those that fail
        in the state machine are named on stderr, and the others are asked all the same.
    """
    import trio

    from replog.cli.support import payloads

    consistency: Consistency = "stale" if stale else "linearizable"
    look = _Look(is_hex=hex, is_json=json, is_many=lines)
    if lines:
        payloads.check_no_word(request)
    words = None if lines else [payloads.single(request, is_hex=hex)]
    trio.run(_query, endpoints, words, consistency, timeout, look)
    return ExitCode.REFUSED if look.failed_count else ExitCode.OK


class _Look:
    """How answers are printed."""

    def __init__(self, *, is_hex: bool, is_json: bool, is_many: bool) -> None:
        self.is_hex = is_hex
        self._is_json = is_json
        self.is_many = is_many
        self.count = 0
        self.failed_count = 0

    def print(self, reply: bytes, applied_through: int) -> None:
        from replog.cli.support.payloads import fields, shown
        from replog.cli_kit.printing import print_json, print_line

        if self._is_json:
            print_json({**fields(reply), "applied_through": applied_through}, is_line=self.is_many)
        else:
            print_line(shown(reply, is_hex=self.is_hex))

    def print_failed(self, error: CommandFailed) -> None:
        from replog.cli_kit.printing import note, print_json

        self.failed_count += 1
        if self._is_json:
            print_json({"failed": error.text}, is_line=True)
        note(("failed:", "bold red"), f" line {self.count}: {error.text}")


async def _query(
    endpoints: tuple[str, ...], words: list[bytes] | None, consistency: Consistency, timeout_s: float, look: _Look
) -> None:
    """Ask ``words``, or if there are none what the lines of standard input say."""
    from replog.cli.support import payloads
    from replog.client import connect

    async with connect(endpoints, name="replog query") as client:

        async def ask(requests: list[bytes]) -> None:
            for request in requests:
                look.count += 1
                try:
                    answer = await client.read(request, consistency=consistency, timeout=timeout_s)
                except ReplogError as error:
                    if not look.is_many:
                        raise
                    if not isinstance(error, CommandFailed):
                        error.add_note(f"line {look.count:,} was not answered, and nothing behind it was asked.")
                        raise
                    look.print_failed(error)
                else:
                    look.print(answer.reply, answer.applied_through)

        if words is not None:
            await ask(words)
            return
        async with aclosing(payloads.lines(is_hex=look.is_hex)) as groups:
            async for group in groups:
                await ask(group)
