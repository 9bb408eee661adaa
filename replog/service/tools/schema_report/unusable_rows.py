"""Reports the rows and timers of a cluster at which the activation of the new version would stop.

It runs the checks of ``preparation`` before the deploy, and writes nothing. The activation repeats them, because the
deployed code can still write such a row.
"""

from __future__ import annotations

import copy
from collections.abc import Iterator
from itertools import islice
from typing import Any

from msgspec.structs import replace

from replog.apply.deploys.versions import NEWEST_CLUSTER_VERSION
from replog.errors import error_text
from replog.service.context import Frame, entered
from replog.service.schema.checked_state import CheckedState
from replog.service.versions.preparation import SHOWN_PROBLEMS_MAX, Preparation, row_name

from .comparison import Comparison


def report_unusable_rows(comparison: Comparison) -> None:
    """Try the new version on every row, and on the rows in the arguments of timers."""
    layout, version = comparison.layout, comparison.layout.version
    if comparison.state is None or version == comparison.active:
        return
    if any(one.verdict == "missing" for one in comparison.changes):
        return  # the code needs all its declarations before it can be tried
    state: Any = copy.copy(comparison.state)
    state.versions = replace(state.versions, cluster=NEWEST_CLUSTER_VERSION)  # the steps finalize before they activate
    preparation = Preparation(layout, comparison.active, version)
    with entered(Frame(layout, state, version, None)):
        for name in sorted(preparation.tables & comparison.old.tables.keys()):
            subjects = [f"table {name}", *(f"index {index.name}" for index in preparation.indexes_of(name))]
            _report(
                comparison, subjects, "of its rows", _problems(state, preparation, name, layout.tables[name]._prefix)
            )
        payloads = (payload for prefix in preparation.timer_prefixes for payload in state.timer_payloads(prefix))
        _report(comparison, ["pending timers"], "of them", filter(None, map(preparation.try_arguments, payloads)))


def _report(comparison: Comparison, subjects: list[str], what: str, problems: Iterator[str]) -> None:
    """Report any problems under the first subject. None of the subjects is then reported as safe."""
    if not (first := list(islice(problems, SHOWN_PROBLEMS_MAX))):
        return
    others = sum(1 for _ in problems)
    comparison.changes = [one for one in comparison.changes if one.verdict != "safe" or one.subject not in subjects]
    shown = "; ".join(first + ["..."] * (others > 0))
    difference = f"version {comparison.layout.version} cannot use {len(first) + others:,} {what}: {shown}"
    advice = "The activation would stop there. Correct the new code, or repair that data."
    comparison.report("missing", subjects[0], difference, advice)


def _problems(state: CheckedState, preparation: Preparation, name: str, prefix: bytes) -> Iterator[str]:
    """Describe each row that the new version cannot convert or index, or that repeats a unique value."""

    def unique_values(stored_key: bytes, data: bytes | None) -> dict[bytes, str] | Exception:
        """Return the name of each unique index by the row's position in it, or the error of the trial."""
        if data is None:
            return {}
        try:
            entries = preparation.trial(name, stored_key, data)
        except RecursionError as error:
            return error
        if isinstance(entries, Exception):
            return entries
        pairs, key = zip(preparation.indexes_of(name), entries, strict=True), stored_key[len(prefix) :]
        return {position: index.name for index, entry in pairs if (position := index._unique_position(entry, key))}

    def still_holds(stored_key: bytes, position: bytes) -> bool:
        """Read a row again. The scan is no snapshot, so a command may have moved its value to a later row."""
        values = unique_values(stored_key, state.get(stored_key))
        return isinstance(values, dict) and position in values

    holders: dict[bytes, bytes] = {}
    duplicates: set[bytes] = set()
    for stored_key, data in state.scan(prefix):
        if isinstance(values := unique_values(stored_key, data), Exception):
            yield f"{row_name(stored_key)}: {error_text(values).decode():.140}"
            continue
        for position, index in values.items():
            first = holders.get(position)
            if first is None or not (first in duplicates or still_holds(first, position)):
                holders[position] = stored_key
                continue
            for one, other in ((first, stored_key), (stored_key, first)):
                if one not in duplicates:
                    duplicates.add(one)
                    yield f"{row_name(one)}: the unique index {index} has the same value for {row_name(other)}"
