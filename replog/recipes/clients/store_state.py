"""The states of a ``StoreApplier``, and the transitions between them.

Whether a store is lossy is a fact about its contents, and not a state. A lossy store makes the same transitions.
"""

from enum import Enum, auto
from typing import Final


class StoreState(Enum):
    """What a store is doing."""

    STARTING = auto()
    """The log has not accepted the store's cursor yet. The store may restore a checkpoint first."""
    FOLLOWING = auto()
    """The store applies records, or waits for the next one."""
    RESTORING = auto()
    """The store has fallen behind the trim, and gets the newest checkpoint."""
    PAUSED = auto()
    """The store cannot read the next record or the checkpoint. Its calls raise ``Unavailable`` until a retry works."""
    STOPPED = auto()
    """The block has ended, or the store has failed. The applier never calls the store again."""


class Event(Enum):
    """What has happened to a store."""

    CONFIRMED = auto()
    """The log has accepted the store's cursor, and the store can read what follows it."""
    TRIMMED = auto()
    """The log no longer has the store's next record."""
    BLOCKED = auto()
    """The store has met an obstacle that an operator can remove."""
    ENDED = auto()
    """The block has ended, or an exception has occurred."""


STORE_TRANSITIONS: Final[dict[StoreState, dict[Event, StoreState]]] = {
    StoreState.STARTING: {
        Event.CONFIRMED: StoreState.FOLLOWING,
        Event.BLOCKED: StoreState.PAUSED,
        Event.ENDED: StoreState.STOPPED,
    },
    StoreState.FOLLOWING: {
        Event.TRIMMED: StoreState.RESTORING,
        Event.BLOCKED: StoreState.PAUSED,
        Event.ENDED: StoreState.STOPPED,
    },
    StoreState.RESTORING: {
        Event.CONFIRMED: StoreState.FOLLOWING,
        Event.BLOCKED: StoreState.PAUSED,
        Event.ENDED: StoreState.STOPPED,
    },
    StoreState.PAUSED: {Event.CONFIRMED: StoreState.FOLLOWING, Event.ENDED: StoreState.STOPPED},
    StoreState.STOPPED: {},
}
"""The state after each event. An event that a row does not list leaves the state as it is."""
