"""The built-in query with which a node's monitoring reads the queues of its service."""

from typing import Any

from replog.service.context import entered
from replog.service.handlers import handler_at
from replog.service.values.value_codecs import pack

from .query_context import QueryContext


def answer(context: QueryContext, _arguments: dict[str, Any]) -> bytes:
    """Return the counts of each queue, since when its oldest ready job has waited, and whether it has ``on_dead``."""
    with entered(context.frame) as frame:
        queues = [part for part in frame.layout.parts if hasattr(part, "_replog_gauges")]
        gauges = {}
        for queue in queues:
            has_on_dead = handler_at(frame.layout, queue, "on_dead", frame.version) is not None
            gauges[queue._replog_path[:-1]] = (*queue._replog_gauges(), has_on_dead)
        return pack(gauges)
