"""An independent model of idempotency keys, which checks the calls of ``keyed_calls`` in the chosen runs.

The first call with a key runs, unless it fails. Until the key expires, an equal call writes nothing and gets the same
reply, and any other call is refused.
"""

from typing import Any, NamedTuple

from replog.apply import limits
from replog.apply.idempotency_table import CONFLICT_REPLY
from replog.service.calls.methods import KeyedRequest, decode_request
from replog.state_machine import Command

from .runs import Step
from .violations import Violation


class _First(NamedTuple):
    time_ms: int
    call: tuple[str, dict[str, Any]]
    reply: bytes


class IdempotencyModel:
    """The keys that should be on record."""

    def __init__(self) -> None:
        self.violations: list[Violation] = []
        self._first: dict[tuple[str, str], _First] = {}

    def on_answered(self, step: Step) -> None:
        """Check a command that has returned a result or a rejection."""
        command = step.command
        reply = step.reply
        assert reply is not None
        try:
            request = decode_request(command.payload)
        except ValueError:
            return
        if not isinstance(request, KeyedRequest):
            return
        call = request.method, {name: value for name, value in request.arguments.items() if value != ""}  # the default
        first = self._first.get((request.scope, request.key))
        if first is None or command.time_ms >= first.time_ms + limits.IDEMPOTENCY_LIFETIME_MS:
            self._first[request.scope, request.key] = _First(command.time_ms, call, reply)
            if not (step.writes or step.is_rejected):
                self._report(command, request, f"is free, but its call did not run and got {reply!r}")
        elif step.writes or step.timer_writes:
            self._report(command, request, "is in use, but its call ran again")
        elif reply != (expected := first.reply if call == first.call else CONFLICT_REPLY):
            self._report(command, request, f"got {reply!r} instead of {expected!r}")

    def _report(self, command: Command, request: KeyedRequest, problem: str) -> None:
        self.violations.append(Violation("idempotency keys", f"in slot {command.slot}, {request.key!r} {problem}"))
