"""``StoreHealth`` tells an operator whether a store is paused, stays behind, or takes no checkpoints.

A store's *lag* is the age of the oldest record that it has received and not applied. The store is *behind* when its lag
exceeds ``STORE_LAG_S_MAX``, and it has also been busy for that long. The second condition excuses a store that
quickly applies some old records, for example after an outage. During the replay at its start, every record that the
store applies restarts that time.

An embedded replica reads ``lag_s`` and ``problem`` from its own thread. Both use the clock when they are read, so they
also show a store that blocks its event loop.
"""

from time import monotonic
from typing import Final

import anyio

from replog.errors import ReplogError
from replog.process.logger import Logger

from .store_state import STORE_TRANSITIONS, Event, StoreState

STORE_LAG_S_MAX: Final = 10.0
FIRST_RESTORE_S_MAX: Final = 300.0
"""The limit for the checkpoint that a store restores at its start, because ``restore`` does not report its progress."""
IDLE_S_MIN: Final = 1.0
"""A shorter wait for the next records does not show that a store has caught up, because a fetch can take that long."""
LAG_CHECK_INTERVAL_S: Final = 1.0
LAG_WARNING_INTERVAL_S: Final = 60.0

log = Logger(__name__)


class StoreHealth:
    """The state of one store, and the facts that explain it.

    Attributes:
        obstacle: Why the store was last paused.
        loss: What the store has lost, if it is lossy.
        is_replaying: Whether the block of ``replicate`` has yet to begin.
    """

    def __init__(self, log_name: str, kind: str) -> None:
        self.log_name = log_name
        self._kind = kind
        self.state = StoreState.STARTING
        self.is_replaying = True
        self.obstacle = self.loss = self._checkpoint_failure = ""
        self._oldest_s: float | None = None
        """When the oldest pending record was appended, on the monotonic clock. None while the store is idle."""
        self._busy_since_s = self._idle_since_s = self._next_warning_s = monotonic()
        self._held_lag_s = 0.0
        """The lag of a store that was behind when it became idle. It still counts for ``IDLE_S_MIN``."""
        self._has_work = anyio.Event()

    def on(self, event: Event) -> None:
        """Make the transition for an event."""
        self.state = STORE_TRANSITIONS[self.state].get(event, self.state)

    def on_work(self, age_s: float | None = None) -> None:
        """Note that the store has something to do. Pass the age of its next record, if that is known."""
        now_s = monotonic()
        is_idle = self._oldest_s is None
        if self.is_replaying or (is_idle and now_s - self._idle_since_s >= IDLE_S_MIN):
            self._busy_since_s = now_s
        if is_idle or age_s is not None:
            self._oldest_s = now_s - max(age_s or 0.0, 0.0)
        self._has_work.set()

    def on_progress(self, *, is_at_end: bool) -> None:
        """Note that the store has applied some records, or has found that it needs none."""
        self._warn_if_behind()  # ``watch`` gets no turn while ``apply`` blocks the event loop
        if is_at_end:
            self._held_lag_s = self.lag_s if self.state is StoreState.FOLLOWING and self._is_behind() else 0.0
            self._idle_since_s = monotonic()
            self._oldest_s = None

    def on_checkpoint(self, error: BaseException | None = None) -> None:
        """Note why a checkpoint has failed. Without an error, note that the log needs no further one."""
        match error:
            case None:
                self._checkpoint_failure = ""
            case ReplogError() | OSError() if str(error):
                self._checkpoint_failure = str(error)
            case _:  # the text of another exception may quote the store's data
                self._checkpoint_failure = type(error).__name__

    @property
    def lag_s(self) -> float:
        """The age of the oldest pending record. Without one, it is the time since a pause or a restore has begun."""
        if (oldest_s := self._oldest_s) is not None:
            return monotonic() - oldest_s
        return self._held_lag_s if monotonic() - self._idle_since_s < IDLE_S_MIN else 0.0

    @property
    def problem(self) -> str:
        """The store's trouble and the next step, for ``replog status``, or ""."""
        if self.state is StoreState.STOPPED:
            trouble = "has stopped. Read the error in the program's output, correct the cause, and restart the program"
        elif self.state is StoreState.PAUSED:
            trouble = f"is paused, because {self.obstacle}"
        elif self._is_behind():
            methods = "`apply` or `snapshot`" if self.state is StoreState.FOLLOWING else "`restore`"
            trouble = f"is {self.lag_s:,.0f} s behind. Look for a slow or stuck {methods}"
        elif self.loss:
            trouble = f"has lost data: {self.loss}. Upgrade the program, and start it with an empty store"
        elif failure := self._checkpoint_failure:
            trouble = f"cannot take a checkpoint ({failure:.300}). Correct that, because the log grows meanwhile"
        else:
            return ""
        name = f"its store {self._kind!r}" if self._kind else "its store"
        return f"{name} of the log {self.log_name} {trouble}.".encode(errors="replace").decode()

    async def watch(self) -> None:
        """Log a warning whenever the store stays behind, until cancelled. An idle store needs no timer."""
        while True:
            await self._has_work.wait()
            await anyio.sleep(LAG_CHECK_INTERVAL_S)
            self._warn_if_behind()
            if self._oldest_s is None:
                self._has_work = anyio.Event()

    def _is_behind(self) -> bool:
        limit_s = FIRST_RESTORE_S_MAX if self.state is StoreState.STARTING else STORE_LAG_S_MAX
        return self.lag_s > limit_s and monotonic() - self._busy_since_s > limit_s

    def _warn_if_behind(self) -> None:
        if self._is_behind() and self.state is not StoreState.PAUSED and monotonic() >= self._next_warning_s:
            self._next_warning_s = monotonic() + LAG_WARNING_INTERVAL_S
            state = self.state.name.lower()
            lag_s = round(self.lag_s)
            log.warning("store_fell_behind", log=self.log_name, kind=self._kind, state=state, lag_s=lag_s)
