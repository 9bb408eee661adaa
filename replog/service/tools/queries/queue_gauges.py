"""The built-in query with which a node's monitoring reads the queues of its service."""

from __future__ import annotations

from typing import Any

from replog.service.context import entered
from replog.service.values.value_codecs import pack

from .query_context import QueryContext


def answer(context: QueryContext, _arguments: dict[str, Any]) -> bytes:
    """Return the counts of each queue, and since when its oldest ready job has waited."""
    with entered(context.frame) as frame:
        queues = [part for part in frame.layout.parts if hasattr(part, "_replog_gauges")]
        return pack({queue._replog_path[:-1]: queue._replog_gauges() for queue in queues})
