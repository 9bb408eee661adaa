"""Runs slots of the log through a state machine again, up to a slot or a moment, and makes what comes of it durable.

The state machine was only named. Another one, or another version of it, leads to another state. The replicas' digests
show it where they are known; else that commands fail is all there is to see.

Never: let an interrupt from the keyboard look like a command that fails.

An interrupt from the keyboard while a state machine runs comes out of it like an error of its own.

A node's event loop keeps interrupts away from commands (``node.server.Node.guarded``); this is for what runs them
without one.

Never: lose an interrupt.
"""

from __future__ import annotations

import signal
import threading
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from types import FrameType, MappingProxyType
from typing import Final

import attrs

from replog.errors import Refused
from replog.paxos.ballot import BEFORE_LOG, Slot
from replog.paxos.values import stamp_of

from .applier import Applier
from .compatibility import python_tag
from .executor import Outcome
from .outcomes import Replies


@contextmanager
def interrupts_heard_later() -> Iterator[None]:
    """Ctrl-C is heard at the end of this: no command is interrupted."""
    heard: list[int] = []
    try:
        with _heard_by(lambda number, _frame: heard.append(number)):
            yield
    finally:
        if heard:
            signal.raise_signal(signal.SIGINT)


@contextmanager
def interrupts_heard_again() -> Iterator[None]:
    """Ctrl-C interrupts at once, and once more at the end of this: a command may have taken it for its own error."""
    heard: list[int] = []

    def interrupt(number: int, _frame: FrameType | None) -> None:
        heard.append(number)
        raise KeyboardInterrupt

    try:
        with _heard_by(interrupt):
            yield
    finally:
        if heard:
            signal.raise_signal(signal.SIGINT)


@contextmanager
def _heard_by(handler: object) -> Iterator[None]:
    """In place of a handler of Python's; where there is none, or in another thread, nothing changes."""
    before = signal.getsignal(signal.SIGINT)
    if not callable(before) or threading.current_thread() is not threading.main_thread():
        yield
        return
    signal.signal(signal.SIGINT, handler)  # type: ignore[arg-type]
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, before)


_UNFLUSHED_KEYS_MAX: Final = 250_000


@attrs.frozen(kw_only=True)
class Replayed:
    """What came of the commands that were run again.

    Parameters
    ----------
    failed: how many of them raised in the state machine; such a command may have failed on the replicas, too.
    first_failed_slot, first_error: where the first of those stands, and its text; 0, "": none has failed.
    compared_through: the last slot behind which the state was seen to be the replicas'; 0: theirs is known nowhere.
    """

    commands: int = 0
    failed: int = 0
    first_failed_slot: Slot = BEFORE_LOG
    first_error: str = ""
    compared_through: Slot = BEFORE_LOG

    @property
    def is_doubtful(self) -> bool:
        """Commands have failed, and nothing shows that they did so on the replicas."""
        return self.compared_through < self.first_failed_slot

    def __str__(self) -> str:
        told = f"{self.failed:,} of {self.commands:,} commands failed in the state machine"
        return f"{told}, the first in slot {self.first_failed_slot:,}: {self.first_error}" if self.failed else told


def refuse_other_python(terms: Mapping[str, str]) -> None:
    """Raises ``Refused`` if the log was run under another Python than this one (``machine_terms``)."""
    python = terms.get("Python", python_tag())
    if python != python_tag():
        raise Refused(
            f"the log was run by Python {python}, and might lead elsewhere with {python_tag()}: use that one."
        )


def replay(
    applier: Applier,
    slots: Iterable[tuple[Slot, bytes]],
    *,
    through: Slot | None = None,
    until_ms: int | None = None,
    digests: Mapping[Slot, str] = MappingProxyType({}),
) -> Replayed:
    """Apply ``slots``, which follow on what ``applier`` has applied.

    Parameters
    ----------
    through: the last one to apply; None: all.
    until_ms: the last moment of log time, since 1970; None: all. Log time never falls, so what follows the first
        later stamp is later, too.
    digests: of the state that the replicas had behind some slots, in hex.

    Raises
    ------
    Refused: behind one of those the state is another one.
    StorageError: the state can't be read or written.
    KeyboardInterrupt: between two slots.
    """
    first_failed_slot, first_error, compared_through = BEFORE_LOG, "", BEFORE_LOG
    for slot, value in slots:
        if (through is not None and slot > through) or (until_ms is not None and stamp_of(value) > until_ms):
            break
        with interrupts_heard_later():
            outcomes = applier.apply(slot, value)
        if applier.commands_failed and not first_failed_slot:
            first_failed_slot, first_error = slot, _first_error(slot, outcomes)
        if slot in digests:
            _compare(slot, applier.digest.hex(), digests[slot])
            compared_through = slot
        if applier.unflushed_keys >= _UNFLUSHED_KEYS_MAX:
            _flush(applier)
    _flush(applier)
    return Replayed(
        commands=applier.commands_applied,
        failed=applier.commands_failed,
        first_failed_slot=first_failed_slot,
        first_error=first_error,
        compared_through=compared_through,
    )


def _compare(slot: Slot, own: str, theirs: str) -> None:
    if own != theirs:
        raise Refused(
            f"behind slot {slot:,} this is another state than the replicas had. Either this state machine is not the "
            "one that they ran, or another version of it: name that one (--state-machine, or --config). Or the archive "
            "holds the logs of two clusters, one begun anew under the other's name: name a backup made after that."
        )


def _first_error(slot: Slot, outcomes: Iterable[Outcome]) -> str:
    """Of a slot in which a command has failed; it may have told what became of earlier ones, too."""
    told = (message for _, message, _ in outcomes if isinstance(message, Replies) and message.slot == slot)
    return next(replies.replies[replies.failed[0]] for replies in told if replies.failed).decode()


def _flush(applier: Applier) -> None:
    if applier.begin_flush():
        applier.flush()
        applier.end_flush()
