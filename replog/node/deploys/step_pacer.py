"""Flow control for the steps of a preparation, migration or reindex.

Every caller waits for the steps that precede it in the log, so the leader proposes only a few at a time. But a bulk
writer could then insert rows faster than the steps get through them. So the rows that a client inserts into the
visited tables are its *backlog*, which the steps work off. The leader applies backpressure to a client with a large
backlog, and to no other.

A client is released with an empty backlog. Its next bulk write therefore does not hold it back again, and the calls
that have queued behind that write get through too.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import attrs

from replog.apply.deploys.versions import BOUNDED_STEP_RANGES
from replog.apply.submission_format import MigrateStep, RestartableStep
from replog.node.interface.applier_port import ApplierPort

from .entry_proposer import EntryProposer

INSERTS_PER_STEP: Final = 32
"""How much backlog a step works off. It handles 64 rows, so the steps gain on the writers."""
STEPS_AT_ONCE: Final = 4
BACKLOG_ROWS_MAX: Final = 1024
"""The limit on a client's backlog. Its largest write does not count, so one bulk command never holds it back."""
HOLD_S_MAX: Final = 7.0
"""How long a client is held back at a time. It must be able to retry within the default timeout of a call."""
OVERRUN_ROWS: Final = 32_768
"""Timers and short-lived clients cannot be held back. The steps grow with the square of their backlog in this unit."""
STEPS_AT_ONCE_MAX: Final = 1024
_UNKNOWN: Final = -1
"""The client of timers, of commands from before the first step, and of the backlog that outlasts a hold."""


@attrs.define
class _Backlog:
    rows: float = 0
    largest_write: int = 0
    held_until_s: float | None = None


class StepPacer:
    """Proposes the steps, and says which clients must wait for them."""

    def __init__(self, proposer: EntryProposer) -> None:
        self._proposer = proposer
        self.reset()

    def reset(self) -> None:
        """Release all clients, because the steps have ended or cannot go on."""
        self._backlogs: dict[int, _Backlog] = {}
        self._clients: dict[int, int] = {}
        """The number of each session's connection, which identifies a client."""
        self._last_admitted: dict[int, tuple[int, int]] = {}
        """The session and ``acknowledged_below`` of each client's last admitted submission."""
        self._next_step = 0
        """The number after the last proposed step."""

    def admits(self, connection: int, session: int, acknowledged_below: int) -> bool:
        """Return whether a client may submit commands now. After a refusal, it may come with a new session.

        The submissions of one call have the same ``acknowledged_below``. They are admitted together, because a call
        that is refused in part ends with an unknown outcome.
        """
        if not self._next_step:
            return True
        self._clients[session] = connection
        if not self._is_held_back(connection):
            self._last_admitted[connection] = session, acknowledged_below
        return self._last_admitted.get(connection) == (session, acknowledged_below)

    def _is_held_back(self, client: int) -> bool:
        one = self._backlogs.get(client)
        return one is not None and one.held_until_s is not None

    def _update_holds(self, now_s: float) -> None:
        for client, one in list(self._backlogs.items()):
            if one.held_until_s is None:
                if client != _UNKNOWN and one.rows > one.largest_write + BACKLOG_ROWS_MAX:
                    one.held_until_s = now_s + HOLD_S_MAX
            elif now_s >= one.held_until_s:
                self._backlogs.setdefault(_UNKNOWN, _Backlog()).rows += self._backlogs.pop(client).rows

    def step(self, applier: ApplierPort, done: int, inserts: Mapping[int, int], now_s: float) -> bool:
        """Propose more steps once the ``done`` ones include all proposed ones. Return whether any was proposed."""
        for session, rows in inserts.items() if applier.versions.cluster >= BOUNDED_STEP_RANGES else ():
            one = self._backlogs.setdefault(self._clients.get(session, _UNKNOWN), _Backlog())
            one.rows, one.largest_write = one.rows + rows, max(one.largest_write, rows)
        self._update_holds(now_s)
        if done < self._next_step and now_s < self._proposer.repeat_at_s:
            return False
        if not self._proposer.propose(_step_entry(applier, done), now_s):
            return False
        if done >= self._next_step:  # otherwise that was a repetition
            count, due = 1, self._steps_due()
            while count < due and self._proposer.propose(_step_entry(applier, done + count), now_s):
                count += 1
            self._next_step = done + count
            self._work_off(count * INSERTS_PER_STEP)
        return True

    def _steps_due(self) -> int:
        unchecked = [one for client, one in self._backlogs.items() if not self._is_held_back(client)]
        overrun = sum(one.rows for one in unchecked) - max((one.largest_write for one in unchecked), default=0)
        limit = min(STEPS_AT_ONCE + (max(overrun, 0) / OVERRUN_ROWS) ** 2, STEPS_AT_ONCE_MAX)
        return int(min(1 + sum(one.rows for one in self._backlogs.values()) / INSERTS_PER_STEP, limit))

    def _work_off(self, rows: float) -> None:
        """Divide ``rows`` evenly among the clients. What a small backlog does not need goes to the larger ones."""
        ordered = sorted(self._backlogs.items(), key=lambda item: item[1].rows)
        for at, (client, one) in enumerate(ordered):
            share = min(one.rows, rows / (len(ordered) - at))
            one.rows, rows = one.rows - share, rows - share
            if not one.rows:
                del self._backlogs[client]


def _step_entry(applier: ApplierPort, number: int) -> MigrateStep:
    versions, state = applier.versions, applier.code_state
    if not versions.has_restartable_steps:
        return MigrateStep(versions.newest_machine, number)
    return RestartableStep(versions.newest_machine, number, applier.code, state.in_force if state else "")
