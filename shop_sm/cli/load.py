"""``shop load``: import a file of orders into the shop, with a progress bar. The import is resumable."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import anyio
from cyclopts import Parameter

from replog.cli_kit import (
    DEV_ENDPOINTS,
    AsJson,
    Endpoints,
    ExitCode,
    Timeout,
    WholeNumber,
    done,
    note,
    print_json,
    print_text,
    stderr_console,
)
from replog.errors import ConfigError
from shop_sm.model.money import format_money
from shop_sm.model.validation import IDENTIFIER_WORDS, is_identifier
from shop_sm.tools.cdnow_dataset import FileError, Import, KnownTotals, read_purchases, sample_file, totals_of
from shop_sm.tools.importer import OUTSTANDING, WINDOW, Loader, Progress

from .connection import open_shop

NAME_CHARS_MAX = 40


def load(
    file: Path | None = None,
    *,
    name: str = "",
    outstanding: Annotated[WholeNumber, Parameter(help="The number of orders in flight.")] = OUTSTANDING,
    endpoints: Endpoints = DEV_ENDPOINTS,
    timeout: Timeout = 10.0,
    json: AsJson = False,
) -> int:
    """Place and pay each order in a file exactly once. After an interruption, run the command again to resume.

    Example: `shop load CDNOW_master.txt`

    Args:
        file: A CDNOW master or sample file. Defaults to the bundled sample.
        name: The prefix of the order IDs. Defaults to the file name. A different prefix creates new orders.
    """
    if not 0 < outstanding <= WINDOW:
        raise ConfigError(f"--outstanding must be 1 to {WINDOW}, not {outstanding}")
    imported = read_import(file, name)
    loader, seconds = anyio.run(run, imported, endpoints, timeout, outstanding, backend="trio")
    return report(imported, loader, seconds, as_json=json)


def read_import(file: Path | None, name: str = "") -> Import:
    """Read a CDNOW order file and prepare its import, with ``name`` as the prefix of the order IDs.

    Raises ``ConfigError`` if the file or the prefix is invalid.
    """
    try:
        if file is None:
            with sample_file() as sample:
                return Import(checked_name(name or sample.stem), read_purchases(sample))
        return Import(checked_name(name or file.stem), read_purchases(file))
    except (FileError, UnicodeDecodeError) as error:
        raise ConfigError(f"cannot import {file or 'the sample'}: {error}") from None


def checked_name(name: str) -> str:
    if not is_identifier(name) or len(name) > NAME_CHARS_MAX:
        raise ConfigError(
            f"{name!r} is not a valid order ID prefix; give --name with up to {NAME_CHARS_MAX} characters, which must "
            f"be from {IDENTIFIER_WORDS}"
        )
    return name


async def run(
    imported: Import, endpoints: tuple[str, ...], timeout_s: float, outstanding: int
) -> tuple[Progress, float]:
    from rich.progress import BarColumn, MofNCompleteColumn, TextColumn, TimeRemainingColumn
    from rich.progress import Progress as Bar

    begun_s = anyio.current_time()
    columns = (
        TextColumn("orders"),
        BarColumn(),
        MofNCompleteColumn(),
        TimeRemainingColumn(),
        TextColumn("{task.fields[rate]}"),
    )
    with Bar(*columns, console=stderr_console(), transient=True) as bar:
        task = bar.add_task("orders", total=len(imported.purchases), rate="")

        def watch(progress: Progress) -> None:
            if progress.done % 64 == 0 or progress.done == progress.total:
                sent = progress.done - progress.resumed_at
                rate = sent / max(anyio.current_time() - begun_s, 0.001)
                bar.update(task, completed=progress.done, rate=f"{rate:,.0f}/s")

        async with open_shop(endpoints, timeout_s) as shop:
            progress = await Loader(shop, imported, outstanding=outstanding, watch=watch).load()
    return progress, anyio.current_time() - begun_s


def report(imported: Import, progress: Progress, seconds: float, *, as_json: bool) -> int:
    loaded = totals_of(one for one in imported.purchases if one.line not in progress.missing_lines)
    with done():
        if as_json:
            print_json(report_fields(imported.name, loaded, progress, seconds))
        else:
            for sentence in sentences_of(loaded, progress, seconds):
                print_text(sentence)
    if not as_json:
        for refusal in progress.refusals:
            note(f"refused: {refusal}")
    return ExitCode.REFUSED if progress.refusals else ExitCode.OK


def report_fields(name: str, loaded: KnownTotals, progress: Progress, seconds: float) -> dict[str, object]:
    return {
        "name": name,
        "orders": loaded.orders,
        "resumed_at": progress.resumed_at,
        "refused": progress.refused,
        "refusals": progress.refusals,
        "repeats": progress.repeats,
        "customers": loaded.customers,
        "units": loaded.units,
        "revenue_minor": loaded.revenue_minor,
        "seconds": round(seconds, 3),
    }


def sentences_of(loaded: KnownTotals, progress: Progress, seconds: float) -> tuple[str, str]:
    sent = progress.total - progress.resumed_at
    resumed = f"; resumed at order {progress.resumed_at + 1:,}" if progress.resumed_at else ""
    refused = f", {progress.refused:,} refused" if progress.refused else ""
    return (
        f"{loaded.orders:,} orders of {loaded.customers:,} customers: {loaded.units:,} units, "
        f"{format_money(loaded.revenue_minor, 'USD')}{refused}",
        f"{sent:,} sent in {seconds:.1f} s, {sent / max(seconds, 0.001):,.0f}/s{resumed}",
    )
