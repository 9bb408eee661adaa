"""``replog watch``: print the keys with a prefix, and then every change to them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

from cyclopts import Parameter

from replog.cli.support import payloads
from replog.cli_kit.options import DEV_ENDPOINTS, AsJson, Endpoints, Timeout
from replog.cli_kit.printing import note, print_json, print_line
from replog.errors import ConfigError

if TYPE_CHECKING:
    from replog.client import WatchBatch


def watch(
    prefix: Annotated[str, Parameter(show_default=False)] = "",
    /,
    *,
    endpoints: Endpoints = DEV_ENDPOINTS,
    after: Annotated[str | None, Parameter(metavar="CURSOR")] = None,
    once: Annotated[bool, Parameter(negative=(), show_default=False)] = False,
    is_hex: payloads.Hex = False,
    timeout: Timeout = 10.0,
    json: AsJson = False,
) -> None:
    """Print the keys with a prefix and their values, and then every change to them, until Ctrl-C.

    Each line is `put KEY VALUE` or `delete KEY`. With --json, each batch is one object on one line, with its cursor and
    with keys and values in hex.

    Example: `replog watch flags/`

    Args:
        prefix: The key prefix. By default, all keys are watched.
        after: Resume after a cursor that --json printed.
        once: Exit after the snapshot, or with --after, after the first batch.
        is_hex: Read the prefix, and print keys and values, in hexadecimal.
        timeout: Seconds for which no leader may be reachable.
    """
    import trio

    trio.run(_watch, endpoints, payloads.single(prefix, is_hex=is_hex), after, once, is_hex, timeout, json)


async def _watch(
    endpoints: tuple[str, ...],
    prefix: bytes,
    after: str | None,
    is_once: bool,
    is_hex: bool,
    timeout_s: float,
    is_json: bool,
) -> None:
    from replog.client import connect

    async with connect(endpoints, name="replog watch") as client:
        try:
            batches = client.watch(prefix, after=after, timeout=timeout_s)
        except ValueError as error:
            raise ConfigError(f"{error}.") from None
        async for batch in batches:
            if is_json:
                _print_json(batch)
            else:
                _print_text(batch, is_hex=is_hex)
            if is_once and batch.is_complete:
                return


def _print_text(batch: WatchBatch[bytes, bytes], *, is_hex: bool) -> None:
    if batch.reset:
        note(f"snapshot at slot {batch.slot:,}")
    for change in batch.changes:
        key = payloads.shown(change.key, is_hex=is_hex)
        print_line(
            f"delete {key}" if change.value is None else f"put {key} {payloads.shown(change.value, is_hex=is_hex)}"
        )


def _print_json(batch: WatchBatch[bytes, bytes]) -> None:
    changes = [{"key": change.key, "value": change.value} for change in batch.changes]
    position = {"slot": batch.slot, "cursor": batch.cursor, "reset": batch.reset, "is_complete": batch.is_complete}
    print_json(position | {"changes": changes}, is_line=True)
