"""Mutants of the client, which its unit tests must catch."""

from .mutation import Change, Mutant

TESTS = (
    "tests/unit/client/core/test_session.py",
    "tests/unit/client/core/test_call_groups.py",
    "tests/unit/client/core/test_exactly_once.py",
    "tests/unit/client/core/test_connection_state.py",
)
SESSION = "client/core/session.py"
PENDING = "client/core/queues.py"
RESENDING = "client/core/retry.py"


def _mutant(name: str, path: str, old: str, new: str) -> Mutant:
    return Mutant(name, 0, (Change(path, old, new),), tests=TESTS)


def _lending_mutant(name: str, path: str, old: str, new: str) -> Mutant:
    return Mutant(name, 0, (Change(path, old, new),), tests=("tests/unit/client/threads/test_lender.py",))


def _polling_mutant(name: str, old: str, new: str) -> Mutant:
    return Mutant(name, 0, (Change("client/io_loop.py", old, new),), tests=("tests/unit/client/test_io_loop.py",))


def _shedding_mutant(name: str, module: str, old: str, new: str) -> Mutant:
    tests = ("tests/unit/client/test_shedding.py", "tests/unit/client/core/test_overload_recovery.py")
    return Mutant(name, 0, (Change(f"client/core/{module}.py", old, new),), tests=tests)


MUTANTS = (
    _shedding_mutant("shedding never probes", "load_shedder", "self._on(Event.PROBE_DUE)", "pass"),
    _shedding_mutant(
        "shedding lets any timeout end a probe", "load_shedder", " and timeout_s > 0.9 * self._missed_timeout_s", ""
    ),
    _shedding_mutant("shedding ignores cancellations", "caller_patience", "self.waits_s.append(waited_s)", "pass"),
    _shedding_mutant(
        "shedding follows one cancelled batch", "caller_patience", "_WINDOWS_MIN: Final = 4", "_WINDOWS_MIN: Final = 1"
    ),
    _shedding_mutant(
        "shedding counts the reads of a lost connection",
        "reads",
        "        self.answered_below = self._sent_below\n",
        "",
    ),
    _polling_mutant("an idle client keeps polling", "await self._wait_while_idle()", "pass"),
    _polling_mutant("a connected client never polls again", "if self._poller.waiter is not None:\n", "if False:\n"),
    _polling_mutant(
        "a disconnected client never polls again",
        "self._wake(self._connector)\n            self._wake(self._poller)\n",
        "self._wake(self._connector)\n",
    ),
    _lending_mutant(
        "an idle blocking client keeps checking its lent connection",
        "client/threads/lender.py",
        "is_unused or ",
        "",
    ),
    _lending_mutant(
        "a blocking client does not check a loan that an unasked message has begun",
        "client/io_loop.py",
        "if self._poller.waiter is not None:  # the node",
        "elif self._poller.waiter is not None:  # the node",
    ),
    _lending_mutant(
        "a blocking caller's command is queued again after the protocol has adopted it",
        "client/threads/lender.py",
        "request.waiter.is_queued = True",
        "pass",
    ),
    _lending_mutant(
        "a blocking caller returns the error text of a failed command as its reply",
        "client/core/idle_exchange.py",
        "sequence, 1)\n            and not reply.failed",
        "sequence, 1)",
    ),
    _mutant(
        "a client requeues calls that may have run when their session expires",
        SESSION,
        "if self._pending.is_whole_and_certain(call):",
        "if True:",
    ),
    _mutant(
        "a client forgets that a previous leader may have accepted its commands",
        SESSION,
        "        self._pending.doubt_all()\n",
        "        if self.is_accepting is None:\n            self._pending.doubt_all()\n",
    ),
    _mutant(
        "refused commands move to a new session although a previous leader may have accepted them",
        SESSION,
        "doubtful.isdisjoint(refused)",
        "calls",
    ),
    _mutant(
        "the refusal of an answered duplicate moves later commands to a new session",
        SESSION,
        "is_gap_behind = refused[0] == message.first_sequence",
        "is_gap_behind = True",
    ),
    _mutant("a partly accepted call moves to a new session", SESSION, "if call.first_sequence < refused[0] or", "if"),
    _mutant(
        "the sequence number of a refused command is reused",
        SESSION,
        "        self._pending.take_back(refused)\n        self._is_rolling_over = True\n",
        "        self._pending.take_back(refused)\n        self._pending.next_sequence = refused[0]\n",
    ),
    _mutant(
        "a read refused by a non-leader resets the reconnect backoff",
        "client/core/connection_state.py",
        "if not isinstance(message, (QueryRefused, RequestRefused)) or message.code not in _USELESS:",
        "if message:",
    ),
    _mutant("the backoff delay does not grow", "client/core/retry.py", "min(2 * pause_s, self._max_s)", "pause_s"),
    _mutant(
        "refused commands are all resent without a probe first",
        SESSION,
        "            self._retry.begin_probing()\n",
        "",
    ),
    _mutant(
        "refused commands that no caller waits for are resent forever",
        SESSION,
        "if retry.is_probing and self._last_refusal and not is_wanted:",
        "if False:",
    ),
    _mutant(
        "commands that did not fit in the resend window are never resent",
        RESENDING,
        "if pending.first >= self.held_from:",
        "if False:",
    ),
    _mutant(
        "a resend after a gap ignores the resend window", RESENDING, "elif len(again) > self._window:", "elif False:"
    ),
    _mutant(
        "a client acknowledges replies that it has not received",
        PENDING,
        "return self._first\n",
        "return self.next_sequence\n",
    ),
    _mutant(
        "a failed immediate retry is repeated without a backoff",
        "client/core/retry.py",
        "        if self._has_retried_now:\n",
        "        if False:\n",
    ),
    _mutant(
        "a caller is woken again by a late reply",
        "client/pending_submits.py",
        "self.error = error\n        self.left = 0",
        "self.error = error",
    ),
    _mutant("a failed command of a group gets a receipt", PENDING, "(group.calls or message.failed)", "group.calls"),
    _mutant("a cancelled caller is woken with its group", PENDING, "(group.calls or message.failed)", "message.failed"),
    _mutant(
        "a cancelled caller is sent with its group", PENDING, "if call.calls or len(in_flight)", "if len(in_flight)"
    ),
    _mutant("a call is added to a group that was already split", PENDING, "CallGroup) or group.calls:", "CallGroup):"),
    _mutant(
        "the calls of a sent group count as unsent",
        "client/pending_submits.py",
        "if self.first_sequence:",
        "if self.receipts:",
    ),
    _mutant(
        "commands with non-consecutive sequence numbers are sent as one run",
        PENDING,
        "if is_full or sequence != first + len(run):",
        "if not run:",
    ),
    _mutant(
        "redirects are followed without a delay or a limit",
        "client/core/connection_state.py",
        " and self._redirects <= self._options.redirects_max:",
        ":",
    ),
    _mutant(
        "a client never disconnects from a node that knows no leader",
        "client/core/connection_state.py",
        "if self.state is not Phase.LEADERLESS:\n",
        "if True:\n",
    ),
    _mutant(
        "a client does not try the reported leader first when it reconnects",
        "client/core/connection_state.py",
        "                self._endpoints.prefer(self._awaited)\n",
        "",
    ),
)
