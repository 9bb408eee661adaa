"""Selects the rules that the codecs follow: those of the active cluster version, varied by a ``Mode``.

Below cluster version 11, the codecs change some values silently. For example, they round a large int that is passed for
a float. From that version on, they keep or refuse such a value. A replica follows the version in force, so that a
stored log replays to the same results. Clients always follow the newest rules.
"""

import enum
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Final

from replog.apply.deploys.versions import CODECS_OF_RELEASE_0_3, CODECS_OF_RELEASE_0_4
from replog.service.context import running

NEEDS_VERSION_12: Final = "(this call needs `replog upgrade finalize`)"
"""The name of an extra argument, which older callers add if cluster version 11 would misread the others.

Below cluster version 12, replicas of every release fail the call, because the method has no such parameter. Stored
logs and timers contain it.
"""


class Mode(enum.Enum):
    """A variation of the rules, for the duration of one conversion."""

    RELEASED = enum.auto()
    """Encode as cluster version 10 does. Defaults and the names of timers must be the same in every version."""
    EXACT = enum.auto()
    """Refuse a value that would decode to another class, such as an int for a float. A union tries this first."""
    INPUT = enum.auto()
    """Decode data that no program has validated yet, which comes from JSON."""
    NO_RESTORING = enum.auto()
    """Raise the error of a constructor that refuses a stored record. Otherwise the record is built without it."""
    DISPLAY = enum.auto()
    """Encode a value only to show it. It may be a stored record that its constructor now refuses."""


mode: Final[ContextVar[Mode | None]] = ContextVar("replog.service.mode", default=None)
is_field_default: Final[ContextVar[bool]] = ContextVar("replog.service.is_field_default", default=False)
"""Whether a field's default is being encoded. The result makes the field optional in every cluster version."""


def in_mode[T](wanted: Mode, convert: Callable[[Any], T], value: Any) -> T:
    """Return ``convert(value)``, with the codecs in the mode ``wanted``."""
    token = mode.set(wanted)
    try:
        return convert(value)
    finally:
        mode.reset(token)


def has_current_rules() -> bool:
    """Return whether the codecs follow the rules of cluster version 11: in a client, or once it is active."""
    frame = running.get(None)
    return (frame is None or frame.state.versions.cluster >= CODECS_OF_RELEASE_0_3) and mode.get() is not Mode.RELEASED


def has_rules_of_version_12() -> bool:
    """Return whether the codecs follow the rules of cluster version 12: in a client, or once it is active."""
    return has_rules_of_version(CODECS_OF_RELEASE_0_4)


def has_rules_of_version(version: int) -> bool:
    """Return whether the codecs follow the rules of this cluster version: in a client, or once it is active."""
    frame = running.get(None)
    return frame is None or frame.state.versions.cluster >= version
