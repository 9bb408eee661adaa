"""The steps of a search, and the sandbox that runs them.

A service sees the faults of a cluster only as the order of its calls, as the log time between them, as late timers,
and as restarts with the same or other code. A *build* is the code of one deploy, as a function that creates its state
machine.

A seed divides its ``--steps`` among a few runs, each in a new sandbox. At its end, a run waits for its timers, be that
minutes or years.
"""

import inspect
import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from functools import cache
from typing import Any, Final, NamedTuple, assert_never

import attrs
import msgspec

from replog import testing
from replog.apply.checks.detector import Detector, Finding
from replog.apply.execution.command_loop import Outcome
from replog.errors import CommandFailed, Rejected, SchemaChanged, error_text
from replog.service.calls.methods import Method, decode_request
from replog.service.class_members import Attachable
from replog.service.service import Service
from replog.service.tables.table import Table
from replog.service.values.record_codecs import Record
from replog.service.values.value_codecs import Mismatch, pack, unpack
from replog.state_machine import StateMachine

from .made_values import Borrowed, Made, Origin, records_in, scalars
from .report import Violation, ViolationFound
from .workload import COMMAND_BYTES_MAX

FIRED_TIMERS_MAX: Final = 20_000
"""The number of timers after which a run ends. Periodic timers would make a long pause take too long."""


@attrs.frozen
class Call:
    """A command or a query. Later calls refer to the values that it has made by its ``number``."""

    payload: bytes
    is_query: bool = False
    borrowed: tuple[Borrowed, ...] = ()
    number: int = 0

    def with_values(self, made: Mapping[Origin, Any]) -> Call:
        """Return this call with the values that another run has made. A value that is missing there stays."""
        call = self
        for position, old in enumerate(self.borrowed):
            if old.origin in made:
                with suppress(Mismatch):  # that run has another type there
                    call = call._with_value(position, old._replace(value=made[old.origin]))
        return call

    def _with_value(self, position: int, new: Borrowed) -> Call:
        old = self.borrowed[position]
        arguments = self.arguments
        if old.parameter not in arguments:
            return self
        old_bytes = pack(old.shape.unstructure(old.value))
        arguments[old.parameter] = _replaced(arguments[old.parameter], old_bytes, new.shape.unstructure(new.value))
        borrowed = (*self.borrowed[:position], new, *self.borrowed[position + 1 :])
        return attrs.evolve(self.with_arguments(arguments), borrowed=borrowed)

    @property
    def arguments(self) -> dict[str, Any]:
        """The arguments as plain data. It is empty unless the payload is a service's call without an envelope."""
        with suppress(ValueError):
            decode_request(self.payload)
            if isinstance(arguments := unpack(self.payload)[1], dict):
                return arguments
        return {}

    def with_arguments(self, arguments: dict[str, Any]) -> Call:
        """Return this call of a service with other arguments."""
        method, _, *rest = unpack(self.payload)
        return attrs.evolve(self, payload=pack((method, arguments, *rest)))


def _replaced(plain: Any, old: bytes, new: Any) -> Any:
    """Return plain data with ``new`` in the place of each part whose encoding is ``old``."""
    if pack(plain) == old:
        return new
    if isinstance(plain, dict):
        return {_replaced(key, old, new): _replaced(item, old, new) for key, item in plain.items()}
    if isinstance(plain, list | tuple):
        return tuple(_replaced(item, old, new) for item in plain)
    return plain


@attrs.frozen
class Pause:
    """Log time passes, and each timer runs at its own time."""

    duration: timedelta
    number: int = 0


@attrs.frozen
class Restart:
    """A restart with one of the builds. The timers that fall due during ``downtime`` run late."""

    build: int = 0
    downtime: timedelta = timedelta(0)
    number: int = 0


@attrs.frozen
class Upgrade:
    """Begins or continues the activation of the running build's version. None runs the migration to its end."""

    steps: int | None
    number: int = 0


type Step = Call | Pause | Restart | Upgrade
type Refusal = CommandFailed | Rejected | SchemaChanged


def borrowed_origins(steps: Sequence[Step]) -> set[Origin]:
    """Return the origins of the made values that the calls pass on."""
    return {one.origin for step in steps if isinstance(step, Call) for one in step.borrowed}


def sources_of(steps: Sequence[Step]) -> set[int]:
    """Return the numbers of the steps from which a later call takes a value."""
    return {origin.step for origin in borrowed_origins(steps)}


class Setup(NamedTuple):
    """How a run begins: with the first of ``builds``, at the log time ``start``. None is the newest version."""

    builds: Sequence[Callable[[], StateMachine]]
    start: datetime
    version: int | None = None


class TooManyTimers(Exception):
    """A run has fired more than ``FIRED_TIMERS_MAX`` timers."""


ENDS_OF_RUN: Final = (testing.InvariantViolated, testing.TimerLoop, TooManyTimers)


class StepSandbox(testing.Sandbox):
    """A sandbox that runs steps, and raises ``TooManyTimers`` to bound the work of a pause.

    With ``is_watched``, a side effect raises ``ViolationFound``. Watching is slow, so it is optional.
    ``chain_max`` limits how many timers in a row may set a timer without a delay.

    Attributes:
        build: The index of the running build in ``Setup.builds``.
        made: The values that the steps of this run have returned or stored, by where each came from.
        failed_timers: The first error of each method that has failed as a timer.
    """

    def __init__(self, setup: Setup, chain_max: int, *, is_watched: bool = False) -> None:
        self._builds = setup.builds
        self._is_watched = is_watched
        self._last_slot_ms = 0
        """The log time of the last slot. ``TooManyTimers`` is raised only when log time advances."""
        self.build = 0
        self.made: dict[Origin, Any] = {}
        self.failed_timers: dict[str, str] = {}
        self.timers_fired = 0
        super().__init__(
            setup.builds[0](),
            now=setup.start,
            version=setup.version,
            command_bytes_max=COMMAND_BYTES_MAX,
            timer_chain_max=chain_max,
        )

    @property
    def version(self) -> int:
        """The active version of the state machine."""
        return self._applier.versions.machine

    @property
    def mixes_clocks(self) -> bool:
        """Whether a watched service has used both the wall clock and log time."""
        return self._clocks.is_mixed

    @property
    def is_migrating(self) -> bool:
        return self._applier.versions.migration is not None

    @property
    def active_class(self) -> type[StateMachine]:
        """The class whose code runs. Before an activation, that is a service's previous class."""
        machine = self._observed.machine
        return machine._replog_layout.at(self.version).cls if isinstance(machine, Service) else type(machine)

    def method_of(self, call: Call) -> Method | None:
        """Return the method of a service that a call names, or None."""
        if issubclass(cls := self.active_class, Service):
            with suppress(ValueError):
                return cls._replog_layout.methods.get(decode_request(call.payload).method)
        return None

    def until_next_timer(self, end: datetime) -> timedelta | None:
        """Return the pause after which the next timer has fired, or None if no timer is due by ``end``."""
        due_ms = self._applier.next_timer_ms
        if due_ms is None or due_ms > end.timestamp() * 1000:
            return None
        return timedelta(milliseconds=max(0, due_ms - self._time_ms))

    def run_all(self, steps: Sequence[Step]) -> None:
        """Run steps, and keep only the values that later ones need."""
        sources = sources_of(steps)
        for step in steps:
            self.run(step, keeps_values=step.number in sources)

    def run(self, step: Step, *, keeps_values: bool) -> tuple[Refusal | None, list[Made]]:
        """Run a step. Return the exception with which it was refused, if any, and the values that it has made."""
        cls = self.active_class
        tables = _tables(cls) if keeps_values else {}
        before = {name: self.rows(table.watch_prefix) for name, table in tables.items()}
        try:
            result = self._run(step)
        except (CommandFailed, Rejected, SchemaChanged) as refusal:
            return refusal, []
        finally:
            if misuse := self._applier.misuse or self._observed.misuse:
                raise ViolationFound(Violation("state machine", f"the state machine misuses replog: {misuse}"))
        if not keeps_values:
            return None, []
        made = list(scalars(result, _records(cls), Origin(step.number, "", "{}")))
        for name, table in tables.items():
            made += scalars(self._changed_rows(table, before[name]), _records(cls), Origin(step.number, name, "{}"))
        self.made.update((one.origin, one.value) for one in made)
        return None, made

    def _run(self, step: Step) -> Any:
        match step:
            case Call():
                return self._call(step.with_values(self.made))
            case Pause():
                self.advance(step.duration)
            case Restart():
                self._restart(step)
            case Upgrade():
                with warnings.catch_warnings(action="ignore", category=UserWarning):  # the trial's advice
                    self.upgrade(steps=step.steps)
            case _:
                assert_never(step)
        return None

    def _call(self, call: Call) -> Any:
        method = self.method_of(call)
        reply = self.query(call.payload) if call.is_query else self.submit(call.payload).reply
        if method is not None:
            with suppress(TypeError):  # an old form of the method has replied
                return method.decode_reply(reply)
        return None

    def _restart(self, step: Restart) -> None:
        try:
            self.restart(self._builds[step.build](), downtime=step.downtime)
        except SchemaChanged as error:
            if step.build == self.build:
                raise testing.InvariantViolated(f"a node cannot restart with the same code: {error}") from error
            raise
        self.build = step.build

    def _changed_rows(self, table: Table[Any, Any], before: Mapping[bytes, bytes]) -> list[tuple[Any, Any]]:
        """Return the key and the row of each row that is new or changed since ``before``."""
        changed = [row for row in self.rows(table.watch_prefix).items() if row not in before.items()]
        try:
            return [table.decode_change(key, value) for key, value in changed]
        except TypeError:  # a migration has stored them for another class
            return []

    def _new_detector(self, machine: StateMachine) -> Detector:
        detector = Detector(machine)
        detector.is_enabled &= self._is_watched
        return detector

    def _check_clocks(self) -> None:
        """Give no warning. The search takes both clocks into account when it judges a failure."""

    def _report(self, finding: Finding) -> None:
        raise ViolationFound(Violation("determinism", finding.message))

    def _apply(self, *submissions: msgspec.Struct) -> list[Outcome]:
        if self.timers_fired > FIRED_TIMERS_MAX and self._time_ms > self._last_slot_ms:
            raise TooManyTimers
        self._last_slot_ms = self._time_ms
        fired_before = self._applier.counters.timers_fired
        try:
            return super()._apply(*submissions)
        finally:
            self.timers_fired += self._applier.counters.timers_fired - fired_before
            for method, error in self._observed.failed_timers.items():
                if method not in self.failed_timers:
                    self.failed_timers[method] = error_text(error).decode()


@cache
def _tables(cls: type[StateMachine]) -> dict[str, Table[Any, Any]]:
    """Return the application's tables by their attributes, such as ``orders`` or ``billing.invoices``."""
    return dict(_tables_in(cls, "")) if issubclass(cls, Service) else {}


def _tables_in(owner: object, path: str) -> Iterator[tuple[str, Table[Any, Any]]]:
    """Yield each table of ``owner`` and its parts with its path, except in replog's own recipes."""
    for name, member in inspect.getmembers_static(owner):
        if isinstance(member, Table):
            yield path + name, member
        elif isinstance(member, Attachable) and not type(member).__module__.startswith("replog."):
            yield from _tables_in(member, f"{path}{name}.")


@cache
def _records(cls: type[StateMachine]) -> dict[type, Record]:
    """Return the classes of records in a service's results and rows."""
    if not issubclass(cls, Service):
        return {}
    layout = cls._replog_layout
    results = [method.result for method in layout.methods.values()]
    rows = [table._row_shape(layout.version) for table in _tables(cls).values()]
    return records_in(*results, *rows)
