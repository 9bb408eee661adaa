"""Format rows for the output of ``replog table``."""

import json
from typing import Any, Final

from replog.cli.kit.printing import json_text
from replog.operations.data.data_reader import Row

_encode: Final = json.JSONEncoder(ensure_ascii=False).encode


def row_text(row: Row | None) -> str:
    """Return a row as JSON, or say that there is none or that it cannot be decoded."""
    if row is None:
        return "(no row)"
    return f"(cannot be decoded: {row.error}) {row.row}" if row.error else json_text(row.row)


def row_fields(row: Row) -> dict[str, Any]:
    """Return a row's fields for ``--json``."""
    fields = {"key": row.key, "row": row.row, "etag": row.etag}
    return fields | {"row": None, "error": row.error, "stored": row.row} if row.error else fields


def changed_text(before: Any, after: Any) -> str:
    """Name the fields in which two rows differ, or return "" unless both are JSON objects."""
    if not (isinstance(before, dict) and isinstance(after, dict)):
        return ""
    old, new = ({name: _encode(value) for name, value in row.items()} for row in (before, after))  # 1 == True
    changed = [name for name in old | new if old.get(name) != new.get(name)]
    return ", ".join(changed) or "nothing"
