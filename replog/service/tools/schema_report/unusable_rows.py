"""Reports the rows of a cluster at which the activation of the new version would stop.

It runs the row checks of ``preparation`` before the deploy, and writes nothing. The activation repeats them, because
the deployed code can still write such a row.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from replog.errors import error_text
from replog.service.schema.checked_state import CheckedState
from replog.service.versions.preparation import SHOWN_PROBLEMS_MAX, Preparation, row_name

from .comparison import Comparison


def report_unusable_rows(comparison: Comparison) -> None:
    """Try the new version on every row. A table that fails is no longer reported as safe."""
    state, version = comparison.state, comparison.layout.version
    if state is None or version == comparison.active or any(one.verdict == "missing" for one in comparison.changes):
        return  # the code needs all its declarations before it can be tried
    preparation = Preparation(comparison.layout, comparison.active, version)
    for name in sorted(preparation.tables & comparison.old.tables.keys()):
        problems = _problems(state, preparation, name, comparison.layout.tables[name]._prefix)
        if first := list(islice(problems, SHOWN_PROBLEMS_MAX)):
            subject, count = f"table {name}", len(first) + sum(1 for _ in problems)
            failed = {subject, *(f"index {index.name}" for index in preparation.indexes_of(name))}
            comparison.changes = [
                one for one in comparison.changes if one.verdict != "safe" or one.subject not in failed
            ]
            difference = f"version {version} cannot use {count:,} of its rows: {'; '.join(first)}"
            difference += "; ..." * (count > len(first))
            advice = "The activation would stop there. Correct the new code, or repair those rows."
            comparison.report("missing", subject, difference, advice)


def _problems(state: CheckedState, preparation: Preparation, name: str, prefix: bytes) -> Iterator[str]:
    """Describe each row that the new version cannot convert or index, or that repeats a unique value."""

    def unique_values(stored_key: bytes, data: bytes | None) -> dict[bytes, str] | Exception:
        """Return the name of each unique index by the row's position in it, or the error of the trial."""
        if data is None:
            return {}
        if isinstance(entries := preparation.trial(name, stored_key, data), Exception):
            return entries
        pairs, key = zip(preparation.indexes_of(name), entries, strict=True), stored_key[len(prefix) :]
        return {position: index.name for index, entry in pairs if (position := index._unique_position(entry, key))}

    holders: dict[bytes, bytes] = {}
    duplicates: set[bytes] = set()
    for stored_key, data in state.scan(prefix):
        if isinstance(values := unique_values(stored_key, data), Exception):
            yield f"{row_name(stored_key)}: {error_text(values).decode():.140}"
            continue
        for position, index in values.items():
            # The scan is no snapshot, so a command may have moved the value here since its first holder was read.
            first = holders.get(position)
            if not (first and isinstance(held := unique_values(first, state.get(first)), dict) and position in held):
                holders[position] = stored_key
                continue
            for one, other in ((first, stored_key), (stored_key, first)):
                if one not in duplicates:
                    duplicates.add(one)
                    yield f"{row_name(one)}: the unique index {index} has the same value for {row_name(other)}"
