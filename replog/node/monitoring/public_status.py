"""The form of a node's status for the admin port, which has no authentication and must show no application data."""

from typing import Final

import attrs

from replog.wire.status import NodeStatus, ToldEvent

HIDDEN: Final = "(hidden here, because it may name a row; see `replog status` or the node's log)"
_EVENTS_THAT_NAME_ROWS: Final = frozenset({"index_mismatch", "migration_paused", "preparation_delayed", "trial_warned"})
"""The events whose ``reason`` may quote a key, a value or an exception of the application."""


def without_data(status: NodeStatus) -> NodeStatus:
    """Return ``status`` without the texts that may quote a key, a value or an exception of the application."""
    versions = status.versions
    problem = status.problem.replace(versions.code_problem, HIDDEN) if versions.code_problem else status.problem
    versions = attrs.evolve(
        versions,
        migration_error=versions.migration_error and HIDDEN,
        code_problem=versions.code_problem and HIDDEN,
        index_problem=versions.index_problem and f"an index does not match its rows {HIDDEN}",
    )
    return attrs.evolve(status, problem=problem, versions=versions, events=list(map(_public_event, status.events)))


def _public_event(told: ToldEvent) -> ToldEvent:
    if told.event not in _EVENTS_THAT_NAME_ROWS:
        return told
    return attrs.evolve(told, facts=told.facts | {"reason": HIDDEN})
