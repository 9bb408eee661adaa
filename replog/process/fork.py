"""Fork safety: a forked child closes the locks, listeners and connections that it inherits from a replica.

A child inherits every open file. While it runs, a lock stays held and a port stays bound, even after the parent exits.
An orderly shutdown in the child would also speak to peers in the parent's name. So the child immediately and silently
releases every object that is registered here. The handlers must not take a lock or wait, because the parent's other
threads do not exist in the child.

The child still shares trio's epoll instance with its parent, and trio has no public way to separate them. The child
must therefore exec or call ``os._exit`` without returning to the event loop (docs/reference/embedding-rules.md).
"""

import os
from contextlib import suppress
from typing import Final, NoReturn, Protocol
from weakref import WeakSet

from .operating_system import register_at_fork

CHILD_EXIT: Final = 1


class Owned(Protocol):
    """An object whose resources belong to the process that created it."""

    def on_forked(self) -> None:
        """Release the inherited resources in a forked child, without sending anything."""


_owned: WeakSet[Owned] = WeakSet()


def own(thing: Owned) -> None:
    """Register ``thing``, by weak reference, so that its ``on_forked`` runs in every forked child."""
    _owned.add(thing)


def close_descriptor(descriptor: int) -> None:
    """Close a detached descriptor in a forked child, ignoring errors. The parent's copy stays open."""
    if descriptor >= 0:
        with suppress(OSError):
            os.close(descriptor)


def end_child() -> NoReturn:
    """Exit a child that a state machine forked and that returned into replog's code."""
    with suppress(OSError):
        os.write(2, f"a forked child process ({os.getpid()}) returned from apply or query; exiting it\n".encode())
    os._exit(CHILD_EXIT)


def _give_up_all() -> None:
    for thing in tuple(_owned):
        thing.on_forked()


register_at_fork(after_in_child=_give_up_all)
