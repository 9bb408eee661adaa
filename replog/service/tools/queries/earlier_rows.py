"""The built-in query that converts migrated rows back, for the watch of a client that has an earlier class."""

from contextlib import suppress
from typing import Any

from replog.service.context import entered, with_checkpoints
from replog.service.values.value_codecs import pack

from .query_context import QueryContext


def answer(context: QueryContext, given: dict[str, Any]) -> bytes:
    """Convert ``rows``, each a stored key, its row and the wanted row version. A row that ``down`` refuses stays."""
    converted = []
    with entered(context.frame) as frame:
        for key, row, version in with_checkpoints(given["rows"]):
            converted.append(row)
            table = frame.layout.tables[key.partition(b"/")[0].decode()]
            if table._row_version <= version and all(one.down for one in table._migrations if one.to > version):
                with suppress(Exception):
                    converted[-1] = table._encode_row(table._decode_row(row), version)
    return pack(converted)
