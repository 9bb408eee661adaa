"""The checks that a node of ``replog dev`` makes on each command. ``replog dev`` prints the events that they log."""

from collections.abc import Callable
from time import perf_counter
from typing import Any, Final

from replog.apply.checks.detector import Detector
from replog.apply.execution.fixed_stack import get_limit, set_limit
from replog.apply.execution.state_access import StagedState
from replog.process.logger import Logger
from replog.state_machine import Command, StateMachine

SLOW_COMMAND_S: Final = 0.2
"""A command that takes this long can keep the leader silent for the three heartbeats that start an election."""
WATCHED_CALLS_MAX: Final = 20_000
"""The detector examines this many function calls of a command. More would make a command slow that is not."""

log = Logger(__name__)


def watch_commands(machine: StateMachine) -> None:
    """Log the side effects and the slow commands of this instance, each once.

    The methods are replaced on the instance. The log would take a wrapper class for other code.
    """
    checks = _Checks(Detector(machine, WATCHED_CALLS_MAX))
    vars(machine).update(apply=checks.around(machine.apply), migrate_step=checks.around(machine.migrate_step))


class _Checks:
    def __init__(self, detector: Detector) -> None:
        self._detector = detector
        self._logged: set[str] = set()

    def around(self, function: Callable[[Any, Any], Any]) -> Callable[[Any, Any], Any]:
        """Wrap ``apply`` or ``migrate_step``. The function keeps exactly the stack that it has on any other node."""
        watched = self._detector.watching(function)

        def checked(state: StagedState, step: Any) -> Any:
            began_s = perf_counter()
            limit = get_limit()
            set_limit(limit + 1)  # for this frame
            try:
                return watched(state, step)
            finally:
                if get_limit() == limit + 1:
                    set_limit(limit)
                    method = (state.method or "apply") if isinstance(step, Command) else "migrate_step"
                    self._log(method, perf_counter() - began_s)

        return checked

    def _log(self, method: str, seconds: float) -> None:
        for finding in self._detector.take():
            if finding.message not in self._logged:
                self._logged.add(finding.message)
                log.warning(
                    "nondeterminism_detected", reason=finding.message, file=finding.site.path, line=finding.site.line
                )
        if seconds >= SLOW_COMMAND_S and method not in self._logged:
            self._logged.add(method)
            log.warning("command_took_long", method=method, seconds=round(seconds, 2))
