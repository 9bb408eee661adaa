"""``replog query``: send read-only queries to the cluster's state machine."""

from collections.abc import Awaitable, Callable
from contextlib import aclosing
from typing import Annotated

from cyclopts import Parameter
lazy import trio

from replog.cli.inputs import payloads
from replog.cli.inputs.arguments import consistency_of
from replog.cli.inputs.payloads import Hex, Lines, fields
from replog.cli.kit.options import DEV_ENDPOINTS, AsJson, Endpoints, Timeout
from replog.cli.views.reply_printer import ReplyPrinter
from replog.errors import CommandFailed, ReplogError
lazy from replog.client import Client, connect

type _Ask = Callable[[Client, bytes], Awaitable[None]]
"""Sends one query and prints its reply."""

_NAME = "replog query"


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
    printer = ReplyPrinter(is_hex=hex, is_json=json, is_many=lines)

    async def ask(client: Client, payload: bytes) -> None:
        answer = await client.read(payload, consistency=consistency_of(stale=stale), timeout=timeout)
        printer.print_reply(answer.reply, fields(answer.reply) | {"applied_through": answer.applied_through})

    if lines:
        payloads.check_no_word(request)
        trio.run(_query_lines, endpoints, ask, printer)
    else:
        trio.run(_query, endpoints, ask, payloads.single(request, is_hex=hex))
    return printer.exit_code


async def _query(endpoints: tuple[str, ...], ask: _Ask, payload: bytes) -> None:
    async with connect(endpoints, name=_NAME) as client:
        await ask(client, payload)


async def _query_lines(endpoints: tuple[str, ...], ask: _Ask, printer: ReplyPrinter) -> None:
    """Send one query for each line of standard input."""
    async with connect(endpoints, name=_NAME) as client, aclosing(payloads.lines(is_hex=printer.is_hex)) as groups:
        async for group in groups:
            for payload in group:
                try:
                    await ask(client, payload)
                except CommandFailed as error:
                    printer.print_failure(error.text, {})
                except ReplogError as error:
                    error.add_note(f"line {printer.count + 1:,} was not answered, and no later line was sent.")
                    raise
