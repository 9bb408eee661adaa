"""Retry policy: exponential backoff with jitter, probing after a refusal, and slow start for resent commands."""

import math
import random as random_module

from .queues import Pending


class Backoff:
    """Exponential backoff with jitter, so that clients that were refused together do not retry together.

    Args:
        first_s: The initial delay, before jitter.
        max_s: The maximum delay, before jitter.
        random: Source of the jitter.
    """

    def __init__(self, first_s: float, max_s: float, random: random_module.Random) -> None:
        assert 0 < first_s <= max_s, (first_s, max_s)
        self._first_s = self._pause_s = first_s
        self._max_s = max_s
        self._random = random

    def next_s(self) -> float:
        """Return 50% to 100% of the current delay, in seconds, and double the delay for the next attempt."""
        pause_s = self._pause_s
        self._pause_s = min(2 * pause_s, self._max_s)
        return pause_s * self._random.uniform(0.5, 1.0)

    def reset(self) -> None:
        """Return to the initial delay after a success."""
        self._pause_s = self._first_s


class Retry:
    """The backoff state of a session or of a queue of reads.

    After a refusal the client waits, with a delay that grows until a request is accepted. A session then resends only
    its first submission, the *probe*, so that an overloaded leader is not flooded with thousands of commands.
    """

    __slots__ = ("_backoff", "_has_retried_now", "at_s", "is_probing", "is_retrying", "probe")

    def __init__(self, backoff: Backoff) -> None:
        self._backoff = backoff
        self._has_retried_now = False
        self.at_s = math.inf
        """When the current delay ends; infinity if there is none."""
        self.is_retrying = False
        """Whether an attempt has failed and none has succeeded since."""
        self.is_probing = False
        """Whether further commands are held back until the probe is answered."""
        self.probe = 0
        """The first sequence number of the probe in flight; 0 if there is none."""

    def pause(self, now_s: float) -> None:
        """Start a backoff delay after a failure. Further failures during the delay do not extend it."""
        self.is_retrying = True
        if self.at_s == math.inf:
            self.at_s = now_s + self._backoff.next_s()

    def may_send(self, now_s: float) -> bool:
        """Return whether sending is allowed now, and clear a delay that has elapsed."""
        if now_s < self.at_s < math.inf:
            return False
        self.at_s = math.inf
        return True

    def retry_now(self, now_s: float) -> None:
        """Let the next retry skip the backoff delay. If an immediate retry has already failed, back off instead."""
        if self._has_retried_now:
            self.pause(now_s)
            self.begin_probing()
        self.is_retrying = self._has_retried_now = True

    def begin_probing(self) -> None:
        self.is_probing = True
        self.probe = 0

    def succeed(self) -> None:
        """Reset the backoff because a request was accepted."""
        self._backoff.reset()
        self._has_retried_now = self.is_retrying = self.is_probing = False
        self.at_s = math.inf
        self.probe = 0


class Resending:
    """Tracks which pending commands must be resent, and limits how many are resent at a time.

    A replica without capacity for a whole submission runs a prefix and requests the rest (``SequenceGap``). If the
    whole rest were resent each time, 1,000 commands that run one by one would be sent 500,000 times. So the window is
    twice the number of commands that ran in the last round. Later commands are *held back* until the window is
    answered, and each fully answered window doubles it (slow start: Jacobson, "Congestion avoidance and control",
    SIGCOMM 1988).
    """

    __slots__ = ("_acknowledged_below", "_last_resend_from", "_previous_resend", "_window", "due_from", "held_from")

    def __init__(self) -> None:
        self.due_from = 0
        """The first sequence number to resend; 0 if nothing is due."""
        self.held_from = 0
        """The first pending command that the connected node has refused or has not been sent; 0 if there is none."""
        self._last_resend_from = 0
        """The first sequence number of the last resend; 0 before the first resend."""
        self._acknowledged_below = 0
        """The acknowledgement that the last resend carried. A gap report with a lower one is about an earlier send."""
        self._previous_resend = (0, 0)
        """The previous values of these two fields, for ``withdraw``."""
        self._window = math.inf
        """The window: the number of commands to resend at a time."""

    def ask_again(self, first: int) -> None:
        """Schedule the unanswered commands from sequence number ``first`` on for resending.

        Earlier commands that are still waiting for room in the resend window are included, or they would never be
        resent.
        """
        self.due_from = self.held_from = min(first, self.due_from or first, self.held_from or first)

    def on_gap(self, expected: int, acknowledged_below: int, pending: Pending) -> bool:
        """Schedule a resend after a replica reports that the commands from sequence number ``expected`` on did not run.

        Say that the last resend began at 10, and ``expected`` is 13. Three commands have run, so the next resend has
        six. It begins at the first pending command, even below 13: its reply went to an earlier connection, and the
        replica may have no capacity until that reply is acknowledged.

        Returns:
            Whether no command of the last resend has run, so that the caller must back off.
        """
        is_outdated = acknowledged_below < self._acknowledged_below  # resending for each such report would never end
        if is_outdated or expected not in pending.calls:
            return False
        self.due_from = pending.first
        if self._last_resend_from == 0:
            return False
        commands_run = expected - self._last_resend_from
        self._window = max(1, 2 * commands_run)
        return commands_run == 0

    def on_answered(self, pending: Pending) -> None:
        """Once all resent commands are answered, double the resend window and schedule the commands that did not fit in
        it.
        """
        if pending.first >= self.held_from:
            self._window *= 2
            if pending.calls:
                self.due_from = pending.first
            else:
                self.held_from = 0

    def begin(self, pending: Pending, *, is_probe: bool) -> list[int]:
        """Return the sequence numbers of the commands to resend now, limited by the resend window.

        With ``is_probe``, the client is testing whether the leader accepts commands again, so the remaining commands
        are resent only after the first reply.

        If the first command scheduled for resending has been answered meanwhile, nothing is resent. Each later command
        was either answered too, or the replica will request it again (``SequenceGap``).
        """
        again = pending.from_number(self.due_from)
        is_needless = not again or (again[0] != self.due_from and not self.held_from)
        self.due_from = self.held_from = 0
        if is_needless:
            return []
        self._previous_resend = self._last_resend_from, self._acknowledged_below
        self._last_resend_from = again[0]
        self._acknowledged_below = pending.first
        if is_probe:
            self.held_from = again[0] + 1
        elif len(again) > self._window:
            window = int(self._window)
            self.held_from = again[window]
            del again[window:]
        else:
            self._window = math.inf
        return again

    def withdraw(self) -> None:
        """Undo ``begin``, which recorded a resend, because the commands were not sent after all.

        Otherwise the client would ignore a replica's requests for missing commands, assuming that they predate this
        resend.
        """
        self._last_resend_from, self._acknowledged_below = self._previous_resend
        self.due_from = self.held_from = 0
