"""Warn if a node's state machine keeps data in its own attributes. The check runs on a timer, not in a command."""

from typing import Final

import trio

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
