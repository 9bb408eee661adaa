"""Warn if a node's state machine keeps data in its own attributes. The check runs on a timer, not in a command."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import trio

from replog.errors import StorageError

from .node_view import NodeView

CHECK_INTERVAL_S: Final = 2.0


async def check_attributes_forever(node: NodeView) -> None:
    """Check the attributes after each interval in which the node has applied a slot."""
    while True:
        before = node.applied_through
        await trio.sleep(CHECK_INTERVAL_S)
        if node.applied_through != before:
            check_attributes(node)


def check_attributes(node: NodeView) -> None:
    """Log a warning if a further attribute has changed."""
    if node.attributes.check():
        node.log.warning("machine_attribute_changed", reason=node.attributes.message)


def attribute_warning(node: NodeView) -> str:
    """Return the warning for the node's status, or "". If the state has keys, a changed attribute may be a cache."""
    if node.attributes.changed and not (node.applier.is_stateless or node.driver.jobs.is_installing):
        with suppress(StorageError), node.state_lock():  # the code that needs the state reports the error
            if not any(node.state_store.scan(b"", None)):
                return node.attributes.message
    return ""
