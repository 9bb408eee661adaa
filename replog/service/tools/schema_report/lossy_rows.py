"""Reports a migration whose ``down`` would lose data between the deploy and the activation (``down_check``)."""

from collections import Counter
from typing import Any, Final

from replog.service.context import Frame
from replog.service.schema.facts import RECORD, Facts
from replog.service.tables.down_check import round_trip
from replog.service.tables.table import Table

from .comparison import Comparison

_SHOWN_KEYS_MAX: Final = 5
_NARROWER: Final = {
    "Decimal": {"int", "float"},  # they have no trailing zeros
    "float": {"int"},
    "datetime": {"date", "time"},
    "list": {"set", "frozenset"},
    "tuple": {"set", "frozenset"},
}
"""For a type, those that cannot tell all its values apart."""
_FRACTIONAL: Final = frozenset({"Decimal", "float", "datetime", "time", "timedelta"})
KEEP_OLD_CLASS: Final = "Keep the old class, and name it with previous=. It then runs until the activation."
_PROBLEMS: Final = {
    "changed": ("down= does not restore", "A command that stores such a row fails until the activation."),
    "unreadable": ("up= cannot convert", "A call that reads such a row would fail from the deploy on."),
}
"""For each failed outcome of a round trip: what goes wrong with the row, and what follows from that."""


def has_lost_facts(old: Facts, new: Facts) -> bool:
    """Return whether a new row type holds less than the old one, so that ``down`` may lose data.

    It does if it has fewer fields or members, or if a type has become a narrower one, such as a ``float`` an ``int``.
    """
    before = _row_kinds(old)
    after = _row_kinds(new)
    lost = before - after
    gained = after - before
    has_fewer = after.total() < before.total()
    return has_fewer or any(gained.keys() & _NARROWER.get(kind, ()) for kind in lost)


def has_gained_facts(old: Facts, new: Facts) -> bool:
    """Return whether a new row type holds more than the old one: more fields or members, or values with fractions."""
    old, new = ({path: fact for path, fact in one.items() if not fact.text.startswith(RECORD)} for one in (old, new))
    return has_lost_facts(new, old) or not _FRACTIONAL.isdisjoint(_row_kinds(new) - _row_kinds(old))


def _row_kinds(facts: Facts) -> Counter[str]:
    """Count the facts of a row type by their first word, which for a scalar is the name of its type."""
    return Counter(fact.text.partition(" ")[0] for path, fact in facts.items() if path.startswith("row"))


def report_lossy_rows(comparison: Comparison, frame: Frame, skipped_tables: set[str]) -> None:
    """Try ``up`` and ``down`` on every row of the cluster. If all pass, warn if the row type has shrunk."""
    for name, table in sorted(frame.layout.tables.items()):
        if name in skipped_tables or name not in comparison.old.tables or not table._awaits_activation(frame.version):
            continue
        if comparison.state is not None and _report_rows(comparison, frame, table):
            continue
        if has_lost_facts(comparison.old.tables[name], comparison.new.tables.get(name, {})):
            found = "A check against the cluster finds those rows."
            if comparison.state is not None:
                found = "The table has none now, but the deployed code can still write one."
            advice = f"{_PROBLEMS['changed'][1]} {found} {KEEP_OLD_CLASS}"
            comparison.report("warning", f"table {name}", "may have rows that down= does not restore", advice)


def _report_rows(comparison: Comparison, frame: Frame, table: Table[Any, Any]) -> bool:
    """Report the stored rows that do not survive ``up`` and ``down``, and return whether there are any."""
    counts = dict.fromkeys(_PROBLEMS, 0)
    first_keys: dict[str, list[str]] = {outcome: [] for outcome in _PROBLEMS}
    for stored_key, data in frame.state.scan(table._prefix):
        if (outcome := round_trip(table, data, frame.version)) != "kept":
            counts[outcome] += 1
            if counts[outcome] <= _SHOWN_KEYS_MAX:
                first_keys[outcome].append(f"{table._key_of(stored_key)!r:.80}")
    for kind, (problem, consequence) in _PROBLEMS.items():
        if count := counts[kind]:
            difference = f"{problem} {count:,} of its rows; the first keys are {', '.join(first_keys[kind])}"
            comparison.report("missing", f"table {table.name}", difference, f"{consequence} {KEEP_OLD_CLASS}")
            comparison.require_previous()
    return any(counts.values())
