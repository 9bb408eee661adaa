"""``Incidents`` is what the nodes know of runaway calls, and decides which calls they refuse (S4).

A runaway call exceeds the time limit, or ends its node's process. It may never reach the log, so each new leader would
run it again. The nodes therefore exchange incidents directly. They merge them as a set, so order and repeats of
messages do not matter. A refusal only makes a call fail, so safety does not depend on this module.

A call that was interrupted may have been slow by chance. At first the nodes refuse it only for its idempotency key, its
session or a query's client process.

A crash that leaves no stack counts after three in a row, and names only the method. That is so for ``os._exit``, the
OOM killer and any crash of an embedded replica.
"""

import enum
import math
import threading
import time
from collections.abc import Callable, Iterable
from typing import Annotated, Final, NamedTuple

import msgspec
from msgspec.structs import replace

REFUSED_S: Final = 60.0
REFUSED_S_MAX: Final = 3600.0
KEPT_S: Final = 24 * REFUSED_S_MAX
"""Several of the longest refusals fit, or their length would fall again."""
INCIDENTS_MAX: Final = 256
REASON_CHARACTERS_MAX: Final = 500
DEATHS_MAX: Final = 3
"""A kill from outside leaves the same trace as ``os._exit``, so only this many in a row count against a call."""


class Ending(enum.IntEnum):
    """How a run of a call has ended. If two reports of one run differ, the higher number is right."""

    DEATH = 1
    """The process ended inside the call, and nothing shows why."""
    OVERRUN = 2
    """The call reached the time limit."""
    FATAL = 3
    """The call crashed its process, or could not be interrupted."""
    SUCCESS = 4
    """The call returned, which clears it of the earlier incidents."""


class Incident(msgspec.Struct, array_like=True, frozen=True):
    """One run of a call. This is also a peer message.

    Attributes:
        mark: The hash that identifies the call and its repeats.
        run: Tells this run from the others.
        at_s: This node's wall clock at the end of the run. In a message it is relative to the time of sending.
        caller: The session, or the hash of the idempotency key or of a query's client.
        reason: Names the function and the line. It has no data of the call.
    """

    mark: int
    run: int
    at_s: float
    ending: Ending
    caller: int = 0
    reason: Annotated[str, msgspec.Meta(max_length=REASON_CHARACTERS_MAX)] = ""


class Refusal(NamedTuple):
    """Why a call must not run, and for how much longer. ``reason`` is empty if there were only unexplained deaths."""

    reason: str
    left_s: float


def shifted(incidents: Iterable[Incident], seconds: float) -> list[Incident]:
    """Return the incidents with later times, to convert between two clocks."""
    return [replace(one, at_s=one.at_s + seconds) for one in incidents]


class Incidents:
    """The recent incidents that one node knows. Any thread may use it."""

    def __init__(self, clock: Callable[[], float] = time.time) -> None:
        self.clock = clock
        self.all: tuple[Incident, ...] = ()
        """Oldest first. The object is replaced when it changes."""
        self.suspects: frozenset[int] = frozenset()
        """The marks of the calls that have had an incident since their last success."""
        self.code_since_s = -math.inf
        """When this node's code has changed. Earlier incidents say nothing about it."""
        self._lock = threading.Lock()

    def add(self, mark: int, run: int, ending: Ending, caller: int = 0, reason: str = "") -> None:
        """Record a run that has just ended on this node."""
        self.merge([Incident(mark, run, self.clock(), ending, caller, reason[:REASON_CHARACTERS_MAX])])

    def merge(self, incidents: Iterable[Incident]) -> None:
        """Add the incidents that are new, and forget the old ones."""
        with self._lock:
            runs: dict[tuple[int, int], Incident] = {}
            for one in (*self.all, *incidents):
                known = runs.setdefault((one.mark, one.run), one)
                if one.ending > known.ending:
                    runs[one.mark, one.run] = one
            recent = sorted(filter(self._is_recent, runs.values()), key=lambda one: one.at_s)
            merged = tuple(recent[-INCIDENTS_MAX:])
            if merged != self.all:
                self.all = merged
                last_endings = {one.mark: one.ending for one in merged}
                self.suspects = frozenset(mark for mark, last in last_endings.items() if last is not Ending.SUCCESS)

    def _is_recent(self, incident: Incident) -> bool:
        return incident.at_s >= self.code_since_s and abs(self.clock() - incident.at_s) < KEPT_S

    def refusal(self, mark: int, caller: int) -> Refusal | None:
        """Return why ``caller`` must not run the call now, or None.

        Suppose that a call of session 7 is interrupted at 0 s. It may have been slow by chance, so only session 7 is
        refused, until 60 s. Session 8 runs it, and is interrupted at 30 s. All callers are refused until 90 s. After
        a third overrun at 100 s, the time doubles, and all callers are refused until 220 s.
        """
        history = self._since_last_success(mark)
        deaths = [one for one in history if one.ending is Ending.DEATH]
        faults = [one for one in history if one not in deaths[: DEATHS_MAX - 1]]
        if not faults:
            return None
        first = history[0]
        if len(history) == 1 and first.ending is Ending.OVERRUN and first.caller != caller:
            return None
        left_s = _refused_until_s(faults) - self.clock()
        reason = next((one.reason for one in reversed(faults) if one.reason), "")
        return Refusal(reason, left_s) if left_s > 0 else None

    def _since_last_success(self, mark: int) -> list[Incident]:
        history: list[Incident] = []
        for one in filter(self._is_recent, self.all):
            if one.mark == mark:
                history = [] if one.ending is Ending.SUCCESS else [*history, one]
        return history


def _refused_until_s(faults: list[Incident]) -> float:
    """Return the end of the last refusal. One client's resends can stop two nodes at once, which is no repeat."""
    until_s = -math.inf
    length_s = REFUSED_S / 2
    for fault in faults:
        if fault.at_s >= until_s:
            length_s = min(2 * length_s, REFUSED_S_MAX)
        until_s = fault.at_s + length_s
    return until_s
