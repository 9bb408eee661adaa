"""A command's recursion depth does not depend on the caller's stack depth or recursion limit."""

import decimal
import json
import queue
import signal
import sys
import threading
from collections.abc import Callable, Iterator

import pytest

from replog.apply.execution import fixed_stack
from replog.apply.execution.fixed_stack import FRAMES, call_with_moved_limit, depth, in_thread
from replog.state_machine import Command, State
from tests.polling import DEADLINE_S

from .harness import Run


def call_in_thread(call: Callable[..., int], *arguments: object) -> int:
    """Call a function on the apply thread, with exactly ``FRAMES`` stack frames available."""
    return in_thread(lambda: call_with_moved_limit(call, *arguments))


@pytest.fixture
def call() -> Callable[..., int]:
    return call_in_thread


@pytest.fixture(autouse=True)
def _limit() -> Iterator[None]:
    before = sys.getrecursionlimit()
    yield
    sys.setrecursionlimit(before)


def from_deeper(levels: int, function: Callable[[], int]) -> int:
    return from_deeper(levels - 1, function) if levels else function()


def deepest_json() -> int:
    """Return the JSON nesting depth that overflows the stack."""
    levels = []  # each level begins with a number
    with pytest.raises(RecursionError):
        json.loads("[0," * 1_000_000, parse_int=levels.append)
    return len(levels)


def deepest_python(level: int = 0) -> int:
    try:
        return deepest_python(level + 1)
    except RecursionError:
        return level


@pytest.mark.parametrize("probe", [deepest_json, deepest_python])
def test_the_remaining_stack_is_the_same_from_every_depth(call: Callable[..., int], probe: Callable[[], int]) -> None:
    """The depth is the same from a shallow or a deep caller, in another thread, and under another recursion limit."""
    for _ in range(10):
        call(probe)  # warm up: unspecialized code needs slightly more stack
    found = {from_deeper(levels, lambda: call(probe)) for levels in (0, 1, 7, 100, 700)}
    sys.setrecursionlimit(5_000)
    found.add(from_deeper(3_000, lambda: call(probe)))
    sys.setrecursionlimit(depth() + 60)
    found.add(call(probe))
    sys.setrecursionlimit(1_000)
    results: list[int] = []
    thread = threading.Thread(target=lambda: results.append(call(probe)))
    thread.start()
    thread.join()
    assert found == {results[0]}
    assert results[0] > FRAMES - 50
    assert results[0] < FRAMES + 50 or probe is deepest_json


def test_the_hosts_recursion_limit_is_restored(call: Callable[..., int]) -> None:
    """The host's recursion limit is restored, even after the call raises or sets its own limit."""
    sys.setrecursionlimit(1_234)
    call(lambda: sys.setrecursionlimit(9_999))
    with pytest.raises(KeyError):
        call({}.__getitem__, "missing")
    assert sys.getrecursionlimit() == 1_234


def deepest_under_another_limit() -> int:
    sys.setrecursionlimit(sys.getrecursionlimit() + 200)
    return deepest_python()


def test_a_call_that_adds_to_the_limit_gets_the_same_budget_at_every_depth(call: Callable[..., int]) -> None:
    """This is the documented way for a command to get more frames."""
    found = {from_deeper(levels, lambda: call(deepest_under_another_limit)) for levels in (0, 7, 100, 700)}
    (deep,) = found
    assert deep + 1 == call(deepest_python) + 200


def test_a_call_ignores_the_hosts_integer_digit_limit(call: Callable[..., int]) -> None:
    """A call has the default limit on integer digits, because one replica's environment may set another."""
    before = sys.get_int_max_str_digits()
    sys.set_int_max_str_digits(0)
    try:
        with pytest.raises(ValueError, match="4300"):
            call(int, "9" * 5_000)
        assert sys.get_int_max_str_digits() == 0
    finally:
        sys.set_int_max_str_digits(before)


def test_limits_that_the_host_sets_between_calls_are_kept(call: Callable[..., int]) -> None:
    """The host's new limits stay in effect outside calls, and do not change the limits inside a call."""
    budget, digits = call(deepest_python), sys.get_int_max_str_digits()
    sys.setrecursionlimit(5_678)
    sys.set_int_max_str_digits(9_000)
    try:
        assert (call(deepest_python), call(sys.get_int_max_str_digits)) == (budget, 4_300)
        assert (sys.getrecursionlimit(), sys.get_int_max_str_digits()) == (5_678, 9_000)
    finally:
        sys.set_int_max_str_digits(digits)


def test_the_recursion_limit_is_restored_after_another_thread_lowers_it() -> None:
    """If a thread that a command started lowers the recursion limit, the node's limit is still restored."""
    sys.setrecursionlimit(1_234)

    def start_one() -> int:
        thread = threading.Thread(target=sys.setrecursionlimit, args=(40,))
        thread.start()
        thread.join()
        return 0

    call_in_thread(start_one)
    assert sys.getrecursionlimit() == 1_234


def test_concurrent_calls_get_the_same_stack_depth(call: Callable[..., int]) -> None:
    """Concurrent calls get the same depth. They occur when several replicas run in threads of one program."""
    sys.setrecursionlimit(1_234)
    found: list[int] = []
    threads = [threading.Thread(target=lambda: found.extend(call(deepest_python) for _ in range(50))) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert (len(found), len(set(found)), sys.getrecursionlimit()) == (200, 1, 1_234)


def test_a_call_ignores_the_hosts_decimal_context(call: Callable[..., int]) -> None:
    """A call does not see the decimal precision that the host program has set."""
    with decimal.localcontext(prec=3):
        assert call(lambda: str(decimal.Decimal(1) / 3)) == "0.3333333333333333333333333333"  # type: ignore[comparison-overlap]


def test_an_interrupt_while_waiting_leaks_no_result_to_the_next_call() -> None:
    """If a program continues after Ctrl-C, the abandoned call's result is not returned to a later call."""

    def interrupt(_number: int, _frame: object) -> None:
        raise KeyboardInterrupt

    def wait_until_left() -> str:
        signal.setitimer(signal.ITIMER_REAL, 0.05)
        is_left.wait(10)
        return "left"

    is_left = threading.Event()
    before = signal.signal(signal.SIGALRM, interrupt)
    try:
        with pytest.raises(KeyboardInterrupt):
            call_in_thread(wait_until_left)
    finally:
        signal.signal(signal.SIGALRM, before)
        is_left.set()
    assert [call_in_thread(lambda number=number: number) for number in range(3)] == [0, 1, 2]  # type: ignore[misc]


def test_an_interrupt_while_submitting_leaks_no_result_to_the_next_call(monkeypatch: pytest.MonkeyPatch) -> None:
    """A signal handler can run after any C call, so also between submitting the work and waiting for its result."""
    assert call_in_thread(lambda: 1) == 1
    assert fixed_stack._thread is not None
    asked = fixed_stack._thread._requested

    class Struck:
        def release(self) -> None:
            asked.release()
            raise KeyboardInterrupt

    monkeypatch.setattr(fixed_stack._thread, "_requested", Struck())
    with pytest.raises(KeyboardInterrupt):
        call_in_thread(lambda: 2)
    assert call_in_thread(lambda: 3) == 3


def test_a_slot_is_handed_to_the_thread_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """A slot needs one handoff, even if its commands change the context or fail.

    Two thread switches take longer than a command.
    """
    works: list[object] = []

    def counted(work: Callable[[], object]) -> object:
        works.append(work)
        return fixed_stack.in_thread(work)

    def apply(_state: State, command: Command) -> bytes:
        return str(decimal.Decimal(int(command.payload)) / 3).encode()

    run = Run(apply)
    run(b"1")
    monkeypatch.setattr(fixed_stack, "in_place", counted)
    assert run(b"1", b"no number", b"2", b"3")[::3] == [b"0.3333333333333333333333333333", b"1"]
    assert len(works) == 1


def test_the_worker_skips_the_rest_of_a_slot_after_an_interrupt(monkeypatch: pytest.MonkeyPatch) -> None:
    """The worker skips the rest of the slot, because no caller waits for it and this process cannot use the state."""
    is_left, ran = threading.Event(), list[bytes]()

    def apply(_state: State, command: Command) -> bytes:
        ran.append(command.payload)
        if command.payload == b"long":
            signal.setitimer(signal.ITIMER_REAL, 0.05)
            is_left.wait(10)
        raise ValueError("no")

    def interrupt(_number: int, _frame: object) -> None:
        raise KeyboardInterrupt

    run = Run(apply)
    run(b"before")
    monkeypatch.setattr(fixed_stack, "in_place", fixed_stack.in_thread)
    before = signal.signal(signal.SIGALRM, interrupt)
    try:
        with pytest.raises(KeyboardInterrupt):
            run(b"long", b"behind")
    finally:
        signal.signal(signal.SIGALRM, before)
        is_left.set()
    assert call_in_thread(lambda: 1) == 1  # waits until the worker has finished the slot
    assert ran == [b"before", b"long"]


def parse(state: State, command: Command) -> bytes:
    """Parse the payload as JSON. Catch a ``RecursionError``, so that the applier sees no failure."""
    try:
        json.loads(command.payload)
    except RecursionError:
        state.put(b"deep/" + b"%d" % len(command.payload), b"")
        return b"too deep"
    return b"parsed"


def test_stack_exhaustion_gives_the_same_reply_at_every_caller_depth() -> None:
    """A leader, a follower and a replay call ``apply`` at different stack depths, and must get the same replies."""
    deepest = call_in_thread(deepest_json)
    payloads = [b"[" * nested + b"]" * nested for nested in range(deepest - 60, deepest + 10)]
    runs = [Run(parse) for _ in range(3)]
    replies: list[list[bytes | str]] = []
    for run, levels in zip(runs, (0, 20, 400), strict=True):
        from_deeper(levels, lambda run=run: replies.append(run(*payloads)) or 0)  # type: ignore[misc]
    assert replies[0] == replies[1] == replies[2]
    assert {b"parsed", b"too deep"} == set(replies[0])
    assert len({run.applier.digest for run in runs}) == 1


LEVELS_DEEP = """
def levels(item):
    return 1 + sum(map(levels, item))
"""


def answer(nested: int, *, warm: bool) -> list[bytes | str]:
    """Return the reply to a recursive command, from newly compiled code or from code that has already run often."""
    names: dict[str, Callable[[list[object]], int]] = {}
    exec(LEVELS_DEEP, names)

    def apply(state: State, command: Command) -> bytes:
        item: list[object] = []
        for _ in range(int(command.payload)):
            item = [item]
        return b"%d" % names["levels"](item)

    run = Run(apply)
    if warm:
        run(*[b"10"] * 50)
    return run(b"%d" % nested)


@pytest.mark.slow
@pytest.mark.skipif(sys.gettrace() is not None, reason="under a tracer, as coverage has one, nothing is specialized")
def test_cold_and_specialized_code_reach_the_same_stack_depth() -> None:
    """CPython needs more stack for a call until it has specialized it. That must not change a replay's replies."""
    seldom, often = ([answer(nested, warm=warm) for nested in range(FRAMES - 30, FRAMES)] for warm in (False, True))
    assert seldom == often
    assert isinstance(seldom[0][0], bytes)
    assert isinstance(seldom[-1][0], str)


@pytest.mark.parametrize("caller", ["no thread", "another thread", "this thread"])
def test_a_forked_child_gets_the_hosts_limits_unless_it_runs_the_command(caller, monkeypatch) -> None:
    """Only the forking thread survives, so no other thread's command would restore the limits or release the lock."""
    lock, restored = threading.Lock(), []
    lock.acquire()
    thread = {"no thread": 0, "another thread": threading.get_ident() + 1, "this thread": threading.get_ident()}[caller]
    state = {name: getattr(fixed_stack, name) for name in ("_thread", "_thread_lock", "_starting")}
    state |= {"limits_lock": lock, "_caller": thread, "_host_limits": (1_234, 5_678)}
    for name, value in (state | {"set_limit": restored.append, "set_digits": restored.append}).items():
        monkeypatch.setattr(fixed_stack, name, value)
    fixed_stack._forget_thread()
    assert fixed_stack.limits_lock.locked() == (caller == "this thread")
    assert restored == ([1_234, 5_678] if caller == "another thread" else [])


def test_a_loop_thread_runs_its_commands_itself() -> None:
    threads = queue.SimpleQueue()

    def main() -> None:
        threads.put((threading.get_ident(), fixed_stack.in_place(threading.get_ident)))

    fixed_stack.LoopThread("test loop", main)
    loop, command = threads.get(timeout=DEADLINE_S)
    assert loop == command != threading.get_ident()


def test_a_loop_thread_gives_a_command_the_same_c_stack_from_every_depth() -> None:
    found = queue.SimpleQueue()

    def below_c_calls(levels: int) -> int:
        if levels:
            return next(map(below_c_calls, [levels - 1]))
        return fixed_stack.in_place(lambda: call_with_moved_limit(deepest_json))

    for _ in range(10):
        expected = call_in_thread(deepest_json)  # warm up: unspecialized code needs slightly more stack
    fixed_stack.LoopThread("test loop", lambda: found.put({below_c_calls(levels) for levels in (0, 100)}))
    assert found.get(timeout=DEADLINE_S) == {expected}
