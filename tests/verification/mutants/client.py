"""Mutants of the client, which its tests without sockets must catch."""

from __future__ import annotations

from .planting import Change, Mutant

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


MUTANTS = (
    _mutant(
        "a client moves what may have run when its session is gone",
        SESSION,
        "if self._pending.is_whole_and_certain(call):",
        "if True:",
    ),
    _mutant(
        "what a deposed leader was sent is certain",
        SESSION,
        "        self._pending.doubt_all()\n",
        "        if self.is_accepting is None:\n            self._pending.doubt_all()\n",
    ),
    _mutant("what was sent elsewhere moves when it is refused", SESSION, "doubtful.isdisjoint(refused)", "calls"),
    _mutant(
        "a refusal of what is settled moves what was sent behind it",
        SESSION,
        "is_gap_behind = refused[0] == message.first_sequence",
        "is_gap_behind = True",
    ),
    _mutant("a call of which a part was taken moves", SESSION, "if call.first_sequence < refused[0] or", "if"),
    _mutant(
        "a refused number is given again",
        SESSION,
        "        self._pending.take_back(refused)\n        self._is_rolling_over = True\n",
        "        self._pending.take_back(refused)\n        self._pending.next_sequence = refused[0]\n",
    ),
    _mutant(
        "a node that refuses reads because it does not lead counts as of use",
        "client/core/connection_state.py",
        "if not isinstance(message, (QueryRefused, RequestRefused)) or message.code not in _USELESS:",
        "if message:",
    ),
    _mutant("pauses do not grow", "client/core/retry.py", "min(2 * pause_s, self._max_s)", "pause_s"),
    _mutant("what is refused goes again whole", SESSION, "            self._retry.begin_probing()\n", ""),
    _mutant(
        "what nobody waits for is sent for ever",
        SESSION,
        "if retry.is_probing and self._last_refusal and not is_wanted:",
        "if False:",
    ),
    _mutant("what was held back is forgotten", RESENDING, "if pending.first >= self.held_from:", "if False:"),
    _mutant("the whole rest is sent for each gap", RESENDING, "elif len(again) > self._window:", "elif False:"),
    _mutant(
        "unanswered replies are acknowledged",
        PENDING,
        "return self._first\n",
        "return self.next_sequence\n",
    ),
    _mutant(
        "a node that names itself is asked at once",
        "client/core/retry.py",
        "        if self._has_retried_now:\n",
        "        if False:\n",
    ),
    _mutant(
        "a caller is woken again by a late reply",
        "client/pending_submits.py",
        "self.error, self.left = error, 0",
        "self.error = error",
    ),
    _mutant("a failed command of a group gets a receipt", PENDING, "(group.calls or message.failed)", "group.calls"),
    _mutant("a cancelled caller is woken with its group", PENDING, "(group.calls or message.failed)", "message.failed"),
    _mutant(
        "a cancelled caller is sent with its group", PENDING, "if call.calls or len(in_flight)", "if len(in_flight)"
    ),
    _mutant("a caller joins a group that was split", PENDING, "CallGroup) or group.calls:", "CallGroup):"),
    _mutant(
        "the calls of a sent group count as unsent",
        "client/pending_submits.py",
        "if self.first_sequence:",
        "if self.receipts:",
    ),
    _mutant("a hole in the numbers is closed", PENDING, "if sequence != first + len(run):", "if not run:"),
    _mutant(
        "redirects are followed at once for ever",
        "client/core/connection_state.py",
        " and self._redirects <= self._options.redirects_max:",
        ":",
    ),
    _mutant(
        "a node that knows no leader is never left",
        "client/core/connection_state.py",
        "if self.state is not State.LEADERLESS:\n",
        "if True:\n",
    ),
    _mutant(
        "a leader whose link broke is tried last",
        "client/core/connection_state.py",
        "                self._endpoints.prefer(self._awaited)\n",
        "",
    ),
)
