"""``Queries`` answers everything that only reads the chosen state: a machine's queries, and replog's own."""

from collections.abc import Callable
from contextlib import closing
from contextvars import Context
from functools import partial

from replog.errors import error_text
from replog.state_machine import StateMachine

from . import inspection
from .deploys.versions import IDEMPOTENCY_KEYS
from .execution import fixed_stack
from .execution.long_queries import LongQueries
from .execution.read_runner import ReadRunner
from .execution.running_call import QUERY, RunawayCall
from .execution.state_access import Reader
from .execution.suspendable_call import Interrupted
from .execution.time_slice import never
from .execution.traceback_log import TracebackLog
from .executor import Executor
from .idempotency_table import NOT_FOUNDED, SUPPORT_QUERY, SUPPORTED
from .machine_hooks import hooks_of
from .timers.failed_timers import FAILED_TIMERS_QUERY
from .timers.timer_table import TimerTable


class Queries:
    """The reads of the state that ``chosen`` has.

    Attributes:
        long: The queries that take several time slices.
    """

    def __init__(self, machine: StateMachine, chosen: Executor, reads: ReadRunner, tracebacks: TracebackLog) -> None:
        self._machine = machine
        self._hooks = hooks_of(machine)
        self._chosen = chosen
        self._store = chosen.store
        self._gate = chosen.gate
        self._call = chosen.busy_marker.call
        self._reads = reads
        self._tracebacks = tracebacks
        self.long = LongQueries(machine.query, chosen.loop.snapshots, reads, tracebacks)

    def answer(self, request: bytes, is_interruptible: bool, caller: int) -> bytes:
        """Run a query between two slots. Exceptions from the state machine propagate to the caller.

        Raises:
            Interrupted: The query took too long, and must run in ``long``. This happens only with
                ``is_interruptible``, and only if the state machine allows it.
            RunawayCall: The query has reached the time limit, now or recently. ``caller`` identifies its client.
        """
        if request == SUPPORT_QUERY:  # it needs no read role, so the state machine must not answer it
            return self._key_support()
        if request[: inspection.PREFIX_BYTES] == inspection.REQUEST_PREFIX:
            return self._inspect(request, is_interruptible)
        limit = fixed_stack.get_limit()
        is_interruptible = is_interruptible and self._hooks.has_long_queries
        read: Callable[..., bytes] = self._reads.read
        ask = self._machine.query
        try:
            return self._call.run(QUERY, request, caller, read, ask, request, is_interruptible)
        except BaseException as error:
            if type(error) is not Interrupted:
                fixed_stack.set_limit(limit)  # the query may have left too little stack for the logger
                self._tracebacks.log_query(error)
            raise

    def failure_text(self, request: bytes, error: BaseException) -> bytes:
        """Return the text that the caller of a failed query gets. It lacks the query's secret arguments."""
        return self._hooks.mask_error(request, error_text(error))

    def _key_support(self) -> bytes:
        """Tell a client whether this state takes idempotency keys."""
        if not self._chosen.log_time_ms:
            return NOT_FOUNDED
        has_keys = self._hooks.is_service and self._gate.versions.cluster >= IDEMPOTENCY_KEYS
        return SUPPORTED if has_keys else b""

    def _inspect(self, request: bytes, is_interruptible: bool) -> bytes:
        store = self._store
        if request.startswith(FAILED_TIMERS_QUERY):
            return self._reads.read(self._reads.failed_timers_query(store), request, is_interruptible)
        is_late = self._reads.time_limit() if is_interruptible else never
        timers = self._reads.read_store(TimerTable, store)
        node = inspection.Inspected(store, timers, self._hooks, self._gate.local.machine, is_late)
        return self._reads.read_store(inspection.answer, request, node)

    def answer_for_monitoring(self, request: bytes) -> bytes:
        """Run a short query, also inside a slot. No counter includes it."""
        with closing(Reader(self._store)) as view:
            return Context().run(self._machine.query, view, request)

    def activation_problem(self, version: int, is_timed: bool = False) -> str:
        """Return why activating this machine version would break pending timers, or "".

        With ``is_timed``, also return "" if the timers cannot be read in one time slice.
        """
        read = partial(self._reads.read, self._gate.activation_problem, version, is_timed, self._call.renew)
        try:
            return self._call.run_check(f"check of version {version}", read)
        except Interrupted:
            return ""
        except RunawayCall as error:
            return str(error)
