"""Runs a call with the same remaining stack, everywhere and always.

How deep a state machine may recurse decides what it answers: JSON nested a thousand deep is parsed by one replica and
is a RecursionError on another, if their event loops happen to call ``apply`` at different depths. A result must come
from the log alone, so ``apply`` is given a stack of its own: as many frames below it on the leader, on a follower, in a
replay after a crash and in the simulator, whatever the recursion limit of the program is.

CPython 3.11 counts Python frames and C recursion together, so moving the limit is enough; that costs under a
microsecond a slot. Later versions count C recursion apart (3.12), or measure the C stack (3.14), where no limit can be
moved: there the call is made by a thread that does nothing else, always from the same place and with a stack of the
same size. So it is where a replica lives in somebody's program (``share_process``): what the handler of a signal raises
comes up in the main thread, and must not look like the command's own error.

The limit on the digits of an integer's text is fixed in the same way: a call always has Python's default.

Both limits belong to the whole process, so other threads see them during a call. The previous values are restored when
the call returns, which discards whatever the call or another thread set in the meantime. Calls from several threads run
one at a time. docs/EMBEDDING.md lists the resulting rules for a host program.

The call also gets a context of its own (``contextvars``), so that a decimal precision that the embedding program has
set can't reach it. Whoever makes several calls gives each a new one, so that none sees what the one before has set.

Never: depend on who calls.
"""

from __future__ import annotations

import contextlib
import os
import sys
import threading
import warnings
from collections.abc import Callable, Iterator
from contextvars import Context
from threading import get_ident
from typing import Any, TypeVar, cast

from replog.process.fork import end_child
from replog.process.host import is_process_dedicated

FRAMES = 1000
"""How many frames a call may go down before Python raises RecursionError."""
STACK_BYTES = 16 * 2**20
"""The C stack of the thread that makes calls, where a thread makes them."""
DIGITS = sys.int_info.default_max_str_digits
"""How many digits an integer's text may have in a call."""

_T = TypeVar("_T")


_depths: dict[str, int] = {}
"""By what CPython says of them: reading a number out of a sentence takes longer than the rest, and there are few."""


get_limit, set_limit = sys.getrecursionlimit, sys.setrecursionlimit
get_digits, set_digits = sys.get_int_max_str_digits, sys.set_int_max_str_digits

_calling = threading.Lock()
"""Held while a call runs."""
_caller = 0
"""The id of the thread that runs the call, or 0."""
_host_limits = (0, 0)
"""The recursion limit and the digit limit to restore after the call."""


def depth() -> int:
    """How much of the recursion limit is in use here; CPython tells it only to whoever asks for too low a limit."""
    try:
        set_limit(1)
    except RecursionError as error:
        (said,) = error.args
        if said not in _depths:
            _depths[said] = int(said.partition("recursion depth ")[2].partition(":")[0])
        return _depths[said]
    raise AssertionError("a recursion limit of 1 was accepted")  # every interpreter with frames refuses it


def call_with_moved_limit(call: Callable[..., _T], *arguments: Any, context: Context | None = None) -> _T:
    """Call with ``FRAMES`` left, by moving the recursion limit; afterwards it is what it was.

    Parameters
    ----------
    context: an empty one, for a caller who wants to see what is left in it; None: one that nobody sees.
    """
    global _caller, _host_limits
    assert get_ident() != _caller, "a call inside a call would count from there"
    with _calling:
        limit, digits = _host_limits = get_limit(), get_digits()
        _caller = get_ident()
        try:
            set_limit(depth() + FRAMES)
            set_digits(DIGITS)
            return (Context() if context is None else context).run(call, *arguments)
        finally:
            set_limit(limit)
            set_digits(digits)
            _caller = 0


class _Thread:
    """Makes calls one at a time, from the bottom of a stack of its own; the caller waits."""

    def __init__(self) -> None:
        self._asked = threading.Lock()
        self._done = threading.Lock()
        """Each is free from when the other side has something to do until that begins with it: plain locks, since a
        slot waits for two of these hand-overs."""
        self._asked.acquire()
        self._done.acquire()
        self._call: Callable[[], object] | None = None
        self._result: object = None
        self._error: BaseException | None = None
        self.is_left = False
        """A caller did not wait for the end of a call: the thread ends with it, and others need another one."""
        before = threading.stack_size(STACK_BYTES)
        try:
            threading.Thread(target=self._run, name="replog apply", daemon=True).start()
        finally:
            threading.stack_size(before)

    def call(self, call: Callable[[], object]) -> object:
        self._call = call
        try:
            self._asked.release()
            self._done.acquire()
        except BaseException:  # a signal's handler raised: the call goes on, and nobody waits for it any more
            self.is_left = True
            raise
        result, error = self._result, self._error
        self._result = self._error = None
        if error is not None:
            raise error
        return result

    def _run(self) -> None:
        process = os.getpid()
        while not self.is_left:
            self._asked.acquire()
            assert self._call is not None
            try:
                self._result = self._call()
            except BaseException as error:
                self._error = error
            if os.getpid() != process:
                end_child()  # whoever waits for this call does so in the parent
            self._call = None
            self._done.release()


_thread: _Thread | None = None
_asking = threading.Lock()
"""Held by whoever asks that thread."""


def _forget_thread() -> None:
    """A forked child has none of its parent's threads, and nobody who would end what they were at."""
    global _asking, _caller, _calling, _thread
    _thread, _asking = None, threading.Lock()
    if _caller != get_ident():
        _calling = threading.Lock()
        if _caller:
            _caller = 0
            limit, digits = _host_limits
            set_limit(limit)
            set_digits(digits)


os.register_at_fork(after_in_child=_forget_thread)


def in_thread(work: Callable[[], _T]) -> _T:
    """Do this in the thread that does nothing else."""
    global _thread
    with _asking:
        if _thread is None or _thread.is_left:
            _thread = _Thread()
        return _thread.call(work)  # type: ignore[return-value]


def _here(work: Callable[[], _T]) -> _T:
    return work()


def call_in_thread(call: Callable[..., _T], *arguments: Any, context: Context | None = None) -> _T:
    """Call with ``FRAMES`` left, in the thread that does nothing else; ``context`` as in ``call_with_moved_limit``."""
    return in_thread(lambda: call_with_moved_limit(call, *arguments, context=context))


in_place: Callable[[Callable[[], Any]], Any] = _here if sys.version_info < (3, 12) else in_thread
"""Do this where calls are made: whoever makes many asks once, since the thread costs more than a call."""


def share_process() -> None:
    """A replica begins, maybe in somebody's program: then calls are made by the thread that does nothing else."""
    global in_place
    if not is_process_dedicated():
        in_place = in_thread


@contextlib.contextmanager
def warnings_never_raised() -> Iterator[None]:
    """A program run with ``-W error`` raises where its neighbour only warns: inside, a warning is only a warning.

    In the same list, which another thread may take away and put back meanwhile (``warnings.catch_warnings``): whatever
    it puts back has the program's rules again.
    """
    rules = cast("list[Any]", warnings.filters)
    before = rules[:]
    kept = rules[:] = [rule for rule in before if rule[0] != "error"]
    try:
        yield
    finally:
        rules[:] = [rule for rule in rules if rule not in kept] + before


_rules_seen: list[object] = []
_is_raising = False


def is_raising_warnings() -> bool:
    """Whether some warning would be raised as an error in this process."""
    global _rules_seen, _is_raising
    if warnings.filters != _rules_seen:  # asked for each slot, and mostly the same rules
        _rules_seen = list(warnings.filters)
        _is_raising = any(rule[0] == "error" for rule in warnings.filters)
    return _is_raising
