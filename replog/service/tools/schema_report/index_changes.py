"""Reports the changes to indexes. None needs a declaration, because the leader builds what its code has (X7)."""

from itertools import islice
from typing import Final

from replog.service.schema.description import INDEX, OVER_ITEMS, has_other_function
from replog.service.schema.facts import REMOVED, Fact, facts_under
from replog.service.tables import table_scan
from replog.service.values import keys

from .comparison import Comparison

_NEW: Final = "is new"
_CHANGED: Final = "has another function"
_UNIQUE: Final = "is now unique"
_NOT_UNIQUE: Final = "is no longer unique"
_EFFECTS: Final = {
    _NEW: "The leader builds it after the deploy.",
    _CHANGED: "The leader compares it with the rows after the deploy, and corrects it.",
    _UNIQUE: "Existing duplicates stay, and `replog status` names them.",
    _NOT_UNIQUE: "",
    REMOVED: "The leader deletes its entries after the deploy.",
}


def report_indexes(comparison: Comparison, table: str) -> None:
    """Report what the deploy, and then the activation of a new version, change in the indexes of a table."""
    schemas = comparison.old, comparison.now, comparison.new
    old, now, new = (facts_under(schema.tables.get(table, {}), INDEX) for schema in schemas)
    for path in old | now | new:
        subject = path.removeprefix("the ")
        change = _change(old.get(path), now.get(path))
        if change in (_NEW, _CHANGED):
            _report_build(comparison, table, subject, change, is_unique=_is_unique(now[path]))
        elif change:
            comparison.report("safe", subject, change, _EFFECTS[change])
        if change := _change(now.get(path), new.get(path)):
            comparison.report("safe", subject, change, f"It takes effect in version {comparison.layout.version}.")


def _change(before: Fact | None, after: Fact | None) -> str:
    """Return how an index differs between two schemas, or ""."""
    if before is None:
        return "" if after is None else _NEW
    if after is None:
        return REMOVED
    if has_other_function(before, after) or before.text.endswith(OVER_ITEMS) != after.text.endswith(OVER_ITEMS):
        return _CHANGED
    if before.text != after.text:
        return _UNIQUE if _is_unique(after) else _NOT_UNIQUE
    return ""


def _is_unique(index: Fact) -> bool:
    return index.text.startswith("unique")


def _report_build(comparison: Comparison, table: str, subject: str, change: str, *, is_unique: bool) -> None:
    """Report an index that is not ready after the deploy. That holds up calls only if its table is large."""
    rows_max = table_scan.SCANNED_ROWS_MAX
    waiting = "its lookups, and the writes of new values," if is_unique else "its lookups"
    if is_unique:
        remedy = "add the index without unique=, and use it and make it unique in the next deploy"
    else:
        remedy = "add the index one deploy before its first use"
    if change == _CHANGED:
        remedy = f"keep the old index for now, and give the new one another name; {remedy}"
    wait = f"more than {rows_max:,} rows, {waiting} wait until then. To avoid that, {remedy}."
    if comparison.state is None:
        comparison.report("safe", subject, change, f"{_EFFECTS[change]} If the table has {wait}")
    elif any(islice(comparison.state.scan(keys.stored_prefix(f"{table}/")), rows_max, None)):
        comparison.report("warning", subject, change, f"{_EFFECTS[change]} Because the table has {wait}")
    else:
        comparison.report("safe", subject, change, _EFFECTS[change])
