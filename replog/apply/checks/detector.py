"""``Detector`` records the side effects of commands, and every impure call of a conversion or an index function.

Only the leader runs a command, so it may read a clock, randomness or the environment. But the commands of a dropped
slot run again, so a command must not touch the outside. A conversion runs on any node at any time.

A profile hook (``sys.setprofile``) sees every call that Python code makes in one thread, under whatever name the
function was imported. Coverage tools and debuggers use other hooks, and Python does not profile their callbacks. The
hook is set only during a command. An audit hook would miss clocks and randomness, and could never be removed.

The detector only records. A warning that was raised inside a command would change its result, and the command could
catch it. The caller therefore reports the findings after the slot.

The hook needs stack of its own, so it overflows shortly before the command would. Python then removes the hook. The
detector discards that run and repeats the command without the hook, so the command overflows where it does on a node.
One difference remains. A profiled call can use more of the C stack. A command that catches the ``RecursionError`` of
compiled code, such as ``json.loads``, may therefore get it a few levels earlier.

The detector does not see:

- A value or a ``random.Random`` that was created before the call.
- Calls from compiled code, such as ``functools.partial(time.time)()``, ``numpy.random.rand()`` or a
  ``default_factory=time.time`` of msgspec. It does see the default factories of dataclasses, attrs and a pydantic
  model that the application creates.
- A compiled ``default_factory``, such as ``datetime.now``, of a nested pydantic model that pydantic builds from a dict.
- A ``ZoneInfo`` that the process has already loaded, because Python caches it and reads no file.
- An explicit ``None`` that means "now" or "local time", as in ``time.gmtime(None)``, and an ``io.FileIO`` that is
  opened but not read.
- A function that the test has replaced with a mock.
- Some clocks under freezegun, such as ``time.perf_counter``, ``time.monotonic_ns`` and ``time.gmtime``.
- Anything while a profiler has set the hook.
- Under ``replog dev``, what follows the first 20,000 function calls of a command.
"""

import random
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import BuiltinFunctionType, FrameType, MethodType
from typing import Any, Final, NamedTuple

from replog.apply.execution.fixed_stack import get_limit, set_limit
from replog.apply.execution.state_access import StagedState
from replog.apply.machine_hooks import hooks_of
from replog.state_machine import Command, Migration, StateMachine

from .call_sites import ZONE_FILE_ACTION, CallSite, call_site, is_application_file, is_in_index_function
from .clock_use import LOG_TIME_FUNCTIONS, ClockUse
from .sources import (
    BUILT_INS,
    MODEL_CONSTRUCTORS,
    PYTHON_FUNCTIONS,
    Kind,
    Source,
    built_in_source,
    default_factory_source,
)

_SEEDING: Final = frozenset({"seed", "setstate"})
_C_NAMES: Final = frozenset(BUILT_INS) | _SEEDING
_PYTHON_NAMES: Final = frozenset(PYTHON_FUNCTIONS) | MODEL_CONSTRUCTORS | LOG_TIME_FUNCTIONS
_SHARED_GENERATOR: Final = next(one.__self__ for one in vars(random).values() if isinstance(one, MethodType))
"""The generator behind ``random.random``. The whole process draws from it, so a seed does not make it safe."""
_ADVICE: Final = {
    Kind.SLEEP: "set a timer with {after}",
    Kind.FILE: "pass the data as an argument, and leave writing to a job",
    Kind.NETWORK: "pass the answer as an argument, or leave the request to a job",
    Kind.PROCESS: "pass the result as an argument, or leave the work to a job",
}
"""The kinds of side effects, each with its remedy."""


class Finding(NamedTuple):
    """A side effect or an impure call, with the message for the application's author."""

    site: CallSite
    message: str


@contextmanager
def unwatched() -> Iterator[None]:
    """Hide replog's own I/O from the detector that is watching this thread, if one is."""
    hook = sys.getprofile()
    if not isinstance(getattr(hook, "__self__", None), Detector):
        yield
        return
    sys.setprofile(None)
    try:
        yield
    finally:
        sys.setprofile(hook)


class Detector:
    """Records the side effects and impure calls of one state machine. Only one thread at a time may use it.

    It detects nothing while another profile hook is set, because a profiler's hook cannot be restored from Python.

    Args:
        machine: None for a detector that only ``run`` uses.
        calls_max: How many function calls of each command are examined. The rest of the command runs at full speed.
    """

    def __init__(self, machine: StateMachine | None, calls_max: int = sys.maxsize) -> None:
        self._after = "self.after" if machine is None or hooks_of(machine).is_service else "state.schedule"
        self.is_enabled = not type(machine).__module__.startswith("replog.")
        """Whether commands are watched. replog's own state machines need not be."""
        self.clocks = ClockUse()
        self._is_reading = False
        """Whether a query or an invariant is being watched, for nothing but its clocks."""
        self._calls_max = self._calls_left = calls_max
        self._findings: dict[tuple[str, int, str], Finding] = {}
        """The findings that the caller has not taken yet, by path, line and action."""
        self._step: Command | Migration | None = None
        """What is being watched. It is None for a conversion."""
        self._unseeded: set[int] = set()
        """The ids of the generators that the running conversion has created or reseeded without a seed."""

    def take(self) -> list[Finding]:
        """Return the findings since the last call, one for each line and function."""
        found, self._findings = self._findings, {}
        return list(found.values())

    def watching[Step: (Command, Migration), Result](
        self, function: Callable[[Any, Step], Result]
    ) -> Callable[[StagedState, Step], Result]:
        """Wrap ``apply`` or ``migrate_step``. The function keeps exactly the stack that it had without the wrapper."""
        # A garbage collection during an event can remove the hook. This reference keeps it alive until the event ends.
        hook = self._on_event

        def watched(state: StagedState, step: Step) -> Result:
            limit = get_limit()
            set_limit(limit + 1)  # for this frame
            try:
                if sys.getprofile() is None:
                    self._step = step
                    self._calls_left = self._calls_max
                    try:
                        sys.setprofile(hook)
                        result = function(state, step)
                    except RecursionError:
                        pass
                    except Exception:
                        # If the hook is gone before ``calls_max``, the stack has overflowed. Run the command again.
                        if sys.getprofile() is not None or self._calls_left <= 0:
                            raise
                    else:
                        if sys.getprofile() is not None or self._calls_left <= 0:
                            return result
                    finally:
                        sys.setprofile(None)
                    set_limit(limit + 1)  # the stack has overflowed, perhaps because the command lowered the limit
                    state.discard_writes()
                return function(state, step)
            finally:
                if get_limit() == limit + 1:
                    set_limit(limit)

        return watched if self.is_enabled else function

    def run[Result](self, function: Callable[..., Result], *arguments: Any) -> Result:
        """Call a conversion of a row outside the log, and record its nondeterministic calls."""
        if sys.getprofile() is not None:
            return function(*arguments)
        hook = self._on_conversion_event  # see ``watching``
        self._step = None
        self._unseeded.clear()
        sys.setprofile(hook)
        try:
            return function(*arguments)
        finally:
            sys.setprofile(None)

    def read[Result](self, function: Callable[..., Result], *arguments: Any) -> Result:
        """Call a query or an invariant, and record only which clocks it uses."""
        if not self.is_enabled or self.clocks.is_mixed:
            return function(*arguments)
        self._is_reading = True
        try:
            return self.run(function, *arguments)
        finally:
            self._is_reading = False

    def _on_conversion_event(self, frame: FrameType, event: str, argument: Any) -> None:
        """Handle an event like ``_on_event``. It also finds ``hash``, which differs between processes for a string."""
        if event == "c_call":
            if argument.__name__ in _C_NAMES:
                self._on_built_in(frame, argument)
            elif (
                argument is hash
                and frame.f_code.co_name != "__hash__"
                and is_application_file(frame.f_code.co_filename)
            ):
                self._record(frame, Source(Kind.RANDOMNESS, "hash"))
        elif event == "return" and frame.f_code.co_qualname in _PYTHON_NAMES:
            self._on_python_function(frame, argument)

    def _on_event(self, frame: FrameType, event: str, argument: Any) -> None:
        """Handle an event of the profile hook. This runs twice for each function call, so it must be short."""
        if event == "c_call":
            if argument.__name__ in _C_NAMES:
                self._on_built_in(frame, argument)
        elif event == "return":
            if frame.f_code.co_qualname in _PYTHON_NAMES:
                self._on_python_function(frame, argument)
        else:
            self._calls_left -= 1
            if not self._calls_left:
                sys.setprofile(None)

    def _on_built_in(self, caller: FrameType, function: BuiltinFunctionType) -> None:
        bound = function.__self__
        if issubclass(type(bound), random.Random):
            if function.__name__ in _SEEDING:  # ``Random.seed(a)`` calls it
                is_seeded = function.__name__ == "setstate" or caller.f_locals.get("a", 0) is not None
                (self._unseeded.discard if is_seeded else self._unseeded.add)(id(bound))
            if bound is not _SHARED_GENERATOR and id(bound) not in self._unseeded:
                return
        self._record(caller, built_in_source(function, caller))

    def _on_python_function(self, frame: FrameType, result: object) -> None:
        name = frame.f_code.co_qualname
        module = frame.f_globals.get("__name__")
        if name in LOG_TIME_FUNCTIONS:
            self.clocks.note_log_time(frame)
        elif name not in MODEL_CONSTRUCTORS:
            home, source = PYTHON_FUNCTIONS[name]
            self._record(frame, source if module == home else None)
        elif module == "pydantic.main":
            model = frame.f_locals.get("self") if name.endswith("__init__") else result
            self._record(frame, default_factory_source(model, frame))

    def _record(self, innermost: FrameType, source: Source | None) -> None:
        """Record a use of ``source`` by the running code. Keep one finding for each line and action."""
        if source is None:
            return
        if source.name.startswith("file.") and any(one.site.kind >= Kind.FILE for one in self._findings.values()):
            return  # the call that opened the file has been reported
        stack: list[FrameType] = []
        frame: FrameType | None = innermost
        while frame is not None and frame.f_globals is not globals():  # up to ``watched``
            stack.append(frame)
            frame = frame.f_back
        if self.clocks.is_news(source):
            self.clocks.note_wall_clock(stack, source)
        if not self._is_reading and (finding := self._finding(stack, source)) is not None:
            site = finding.site
            key = site.path, site.line, site.action.partition(",")[0]
            if key not in self._findings or self._findings[key].site.kind < site.kind:
                self._findings[key] = finding

    def _finding(self, stack: list[FrameType], source: Source) -> Finding | None:
        """Return what to report about a use of ``source``, or None if the code that is running may use it."""
        is_in_index = self._step is not None and is_in_index_function(stack)
        if not is_in_index and not self._is_reported(source.kind):
            return None
        site = call_site(stack, source)
        if site is None:
            return None
        if is_in_index and site.action != ZONE_FILE_ACTION:
            advice = "compute the value only from the row"
            return Finding(site, f"{site.place} {site.action} in an index function; {advice}")
        return Finding(site, self._message(site)) if self._is_reported(site.kind) else None

    def _is_reported(self, kind: Kind) -> bool:
        return self._step is None or kind in _ADVICE

    def _message(self, site: CallSite) -> str:
        if not isinstance(self._step, Command):
            return f"{site.place} {site.action} in a migration; use a constant, or compute it from the stored data"
        where = "a command" if self._step.session else "a timer"
        return f"{site.place} {site.action} in {where}; {_ADVICE[site.kind].format(after=self._after)}"
