"""The command or query that is running. Tables and timers find the replicated state through it."""

from __future__ import annotations

from contextvars import ContextVar
from typing import Any, Final

import msgspec


class Frame(msgspec.Struct, gc=False):
    """One run of a command, query, invariant or migration step.

    Attributes:
        layout: The ``Layout`` of the class that is running.
        state: The ``TimerState`` of a command, or the ``StateView`` of a query.
        version: The active version of the service.
        time_ms: Log time, or None in a query.
        loans: The mutable rows that the command has read or assigned, by stored key. See ``row_loans``.
        index_scans: The number of index scans begun.
        replaced_rows: The indexed rows that were overwritten or deleted after an index scan began, which that scan must
            still see. For each stored key, it maps a value of ``index_scans`` to the row at that time.
    """

    layout: Any
    state: Any
    version: int
    time_ms: int | None
    loans: dict[bytes, list[tuple[Any, Any, bytes]]] = {}
    index_scans: int = 0
    replaced_rows: dict[bytes, dict[int, bytes]] = {}


running: Final[ContextVar[Frame]] = ContextVar("replog.service")


def has_cluster_version(version: int) -> bool:
    """Return whether the running command, query or migration step has at least this cluster version in force.

    Code in ``replog.service`` and ``replog.recipes`` must keep its old results until this is true for the version that
    changes them, or replicas diverge during a rolling upgrade. It is false in a client, where nothing is running.
    """
    frame = running.get(None)
    return frame is not None and frame.state.versions.cluster >= version


def current_frame(what: str) -> Frame:
    """Return the context of the command or query that is running, or raise ``RuntimeError`` if none is.

    ``what`` names the feature that needs the context, for the error message.
    """
    try:
        return running.get()
    except LookupError:
        raise RuntimeError(
            f"{what} is available only inside a command or query; call one with client.call(Service.method, ...), or "
            "in a test with replog.testing.Sandbox"
        ) from None
