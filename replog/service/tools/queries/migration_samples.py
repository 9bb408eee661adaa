"""The built-in query that shows some rows before and after a migration, for ``replog upgrade activate --dry-run``."""

import json
from collections.abc import Iterator
from itertools import islice
from typing import Any, Final

from replog.service.context import Frame, entered
from replog.service.tables.table import Table
from replog.service.tools.json.json_form import to_json
from replog.service.values.record_codecs import LOCAL_ERRORS
from replog.service.values.value_codecs import unpack

from .query_context import QueryContext

SAMPLED_ROWS_MAX: Final = 3
_SAMPLED_ROW_BYTES_MAX: Final = 65_536


def sample_rows(context: QueryContext, given: dict[str, Any]) -> bytes:
    """Return the first rows of each table that ``version`` converts, as JSON. Nothing is written."""
    old = context.frame.version
    new = given["version"]
    layout = context.layout.at(new)
    with entered(Frame(layout, context.frame.state, new, None)) as frame:
        converted = sorted(layout.converted_tables(old, new))
        return json.dumps([*_samples(frame, layout.tables[name]) for name in converted]).encode()


def _samples(frame: Frame, table: Table[Any, Any]) -> Iterator[dict[str, Any]]:
    def stored(data: bytes) -> Any:
        row_version, plain = unpack(data)
        shape = table._row_shape(row_version)
        return to_json(shape, shape.structure(plain))

    for stored_key, data in islice(frame.state.scan(table._prefix), SAMPLED_ROWS_MAX):
        if len(data) > _SAMPLED_ROW_BYTES_MAX:
            continue
        try:
            key = to_json(table._codec.key, table._key_of(stored_key))
            before = stored(data)
            after = stored(table._migrated(data, table._decode_row(data), frame.version))
        except LOCAL_ERRORS:
            raise
        except Exception:  # the trial reports this row
            continue
        yield {"table": table.name, "key": key, "before": before, "after": after}
