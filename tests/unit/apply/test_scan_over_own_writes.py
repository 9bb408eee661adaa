"""A scan merges the command's own writes with the stored rows, in both directions."""

import itertools
import tempfile
import weakref
from collections.abc import Callable
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from replog.apply.execution.state_access import Reader, Rows, StagedState
from replog.errors import Damaged, StorageError
from replog.paxos.ballot import Slot
from replog.state_machine import Command, State
from replog.storage.state.interface import StateStore
from replog.storage.state.memory_store import MemoryStateStore
from replog.storage.state.write_buffer import Window
from tests.call_counts import count_lines

from .harness import Run, new_store

KEYS = (b"a", b"b", b"c", b"d")
STORED = ("stored", "absent")
OWN = ("untouched", "put", "deleted")
CASES = list(itertools.product(STORED, OWN))


@pytest.mark.slow
@pytest.mark.parametrize("is_reverse", [False, True])
def test_a_scan_merges_staged_writes_with_stored_rows(is_reverse: bool) -> None:
    """The test tries every combination of four keys that are stored or absent, and put, deleted or untouched."""
    for cases in itertools.product(CASES, repeat=len(KEYS)):
        store, expected = MemoryStateStore(), dict[bytes, bytes]()
        for key, (stored, _) in zip(KEYS, cases, strict=True):
            if stored == "stored":
                store.write({key: b"old"})
                expected[key] = b"old"
        state = StagedState(store)
        state.begin()
        for key, (_, own) in zip(reversed(KEYS), reversed(cases), strict=True):
            if own == "put":
                state.put(key, b"new")
                expected[key] = b"new"
            elif own == "deleted":
                state.delete(key)
                expected.pop(key, None)
        assert list(state.scan(is_reverse=is_reverse)) == sorted(expected.items(), reverse=is_reverse), cases
        inner = sorted((key, value) for key, value in expected.items() if b"b" <= key < b"d")
        assert list(state.scan(start=b"b", stop=b"d")) == inner, cases
        assert state.first_row(b"", b"b", b"d") == min(inner, default=None), cases


@pytest.mark.parametrize("kind", ["memory", "lmdb"])
def test_scan_bounds_apply_to_staged_writes(kind: str, tmp_path: Path) -> None:
    """``start`` (inclusive), ``stop`` (exclusive) and the prefix apply to staged writes as they do to stored rows."""
    seen: list[list[bytes]] = []

    def apply(state: State, command: Command) -> bytes:
        for number in range(0 if command.payload == b"even" else 1, 8, 2):
            state.put(b"k/%d" % number, command.payload)
        for outside in (b"k", b"k0", b"\xff", b"\xff\xff"):
            state.put(outside, command.payload)
        seen.clear()
        for is_reverse in (False, True):
            seen.append([key for key, _ in state.scan(b"k/", start=b"k/2", stop=b"k/6", is_reverse=is_reverse)])
            seen.append([key for key, _ in state.scan(b"k/", is_reverse=is_reverse)])
            seen.append([key for key, _ in state.scan(b"\xff", is_reverse=is_reverse)])
        return b""

    store = new_store(kind, tmp_path)
    Run(apply, store)(b"even", b"odd")
    inside, whole, last = [[b"k/%d" % n for n in numbers] for numbers in (range(2, 6), range(8))] + [
        [b"\xff", b"\xff\xff"]
    ]
    assert seen == [inside, whole, last, inside[::-1], whole[::-1], last[::-1]]
    store.close()


def test_a_scan_does_not_see_later_writes() -> None:
    """A scan does not see later writes, so a command can modify the rows that it iterates over."""

    def apply(state: State, command: Command) -> bytes:
        state.put(b"b", b"1")
        for key, _ in state.scan():
            state.delete(key)
            state.put(key + b"+", b"1")
        return b",".join(key for key, _ in state.scan())

    run = Run(apply)
    run.store.write({b"a": b"1", b"c": b"1"})
    assert run(b"") == [b"a+,b+,c+"]


NUMBERS = st.integers(0, 59)
STEPS = st.one_of(
    st.tuples(st.just("take"), NUMBERS, st.booleans()),
    st.tuples(st.just("put"), NUMBERS, NUMBERS),
    st.tuples(st.just("open"), NUMBERS, st.booleans()),
    st.tuples(st.just("go on"), NUMBERS, st.booleans()),
)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["memory", "lmdb"])
@settings(max_examples=100, deadline=None)
@given(steps=st.lists(STEPS, max_size=40))
def test_scans_match_a_model_while_a_command_drains_a_range(kind: str, steps: list[tuple[str, int, int]]) -> None:
    """Scans agree with a dictionary while a command deletes rows from either end and puts rows back.

    That includes scans that are opened early and read later, and a flush in the middle.
    """
    with tempfile.TemporaryDirectory() as folder:
        store = new_store(kind, Path(folder))
        store.write({b"%02d" % number: b"stored" for number in range(0, 60, 2)})
        store.begin_flush(Slot(1))
        store.write({b"%02d" % number: None for number in range(0, 60, 6)})
        compare_with_dictionary(store, steps)
        store.close()


def compare_with_dictionary(store: StateStore, steps: list[tuple[str, int, int]]) -> None:
    model = dict(store.scan(b"", None))
    state = StagedState(store)
    state.begin()
    opened: list[tuple[Rows, list[tuple[bytes, bytes]]]] = []
    for number, (step, first, second) in enumerate(steps):
        if number == len(steps) // 2:
            store.flush()
        if step == "take":
            for _ in range(first // 2):
                row = next(state.scan(is_reverse=bool(second)), None)
                assert row == next(iter(sorted(model.items(), reverse=bool(second))), None)
                if row is not None:
                    state.delete(row[0])
                    del model[row[0]]
        elif step == "put":
            for key in (b"%02d" % place for place in range(first, min(first + second, 60))):
                state.put(key, b"%d" % second)
                model[key] = b"%d" % second
        elif step == "open":
            expected = sorted(
                ((key, value) for key, value in model.items() if key >= b"%02d" % first), reverse=bool(second)
            )
            opened.append((state.scan(start=b"%02d" % first, is_reverse=bool(second)), expected))
        elif opened:
            rows, expected = opened[first % len(opened)]
            assert list(itertools.islice(rows, first)) == expected[:first]
            del expected[:first]
        assert state.first_row(b"", None, None) == min(model.items(), default=None)
        assert list(state.scan()) == sorted(model.items())
    for rows, expected in opened:
        assert list(rows) == expected


def test_reading_an_old_scan_hides_no_row_from_newer_scans() -> None:
    """A scan shows the rows as of its creation. A key that it skips as deleted stays visible to newer scans."""
    state = StagedState(MemoryStateStore())
    state.begin()
    for number in range(20):
        state.put(b"%02d" % number, b"")
    for number in range(15):
        state.delete(b"%02d" % number)
    rows = state.scan()
    state.put(b"05", b"again")
    assert next(rows) == (b"15", b"")
    assert next(state.scan()) == (b"05", b"again")


class ComparedKey(bytes):
    """A key that is compared in Python, so that ``count_lines`` sees the work of a sort."""

    def __lt__(self, other: bytes) -> bool:
        return bytes.__lt__(self, other)


@pytest.mark.slow
@pytest.mark.parametrize("prefix", [b"index/", b"item/"])
def test_scan_cost_does_not_grow_with_staged_writes(prefix: bytes) -> None:
    """A scan's cost does not grow with the command's writes, so alternating writes and scans is not quadratic."""

    def lines(count: int) -> int:
        state = StagedState(MemoryStateStore())
        state.begin()

        def work() -> None:
            for number in range(count):
                state._write(ComparedKey(b"item/%05d" % (number * 7919 % count)), b"x")  # ``put`` refuses a subclass
                assert next(state.scan(prefix), (b"item/00000", b"x")) == (b"item/00000", b"x")

        return count_lines(work)

    assert lines(800) < 12 * lines(100)


def take_in_loop(state: State) -> None:
    for key, _ in state.scan(b"queue/"):
        state.delete(key)
        break


def take_and_put_back(state: State) -> None:
    for key, value in state.scan(b"queue/"):
        state.delete(key)
        state.put(b"queue/x" + key[6:], value)
        break


def take_second(state: State) -> None:
    rows = state.scan(b"queue/")
    next(rows)
    state.delete(next(rows)[0])


@pytest.mark.slow
@pytest.mark.parametrize("take", [take_in_loop, take_and_put_back, take_second])
@pytest.mark.parametrize("is_own", [False, True])
def test_draining_a_queue_is_not_quadratic(take: Callable[[State], None], is_own: bool) -> None:
    """Draining a queue is not quadratic, even with an open scan, requeued rows, or a row left in front."""

    def lines(count: int) -> int:
        store, queue = MemoryStateStore(), {b"queue/%05d" % number: b"" for number in range(count + 1)}
        state = StagedState(store)
        state.begin()
        state.put(b"other", b"")
        if is_own:
            for key, value in queue.items():
                state.put(key, value)
        else:
            store.write(queue)
        return count_lines(lambda: [take(state) for _ in range(count)])

    assert lines(800) < 12 * lines(100)


def test_a_dropped_scan_is_freed_immediately() -> None:
    """A dropped scan is freed immediately, so a command can read the first row repeatedly without using more memory."""
    store = MemoryStateStore()
    store.write({b"a": b""})
    state = StagedState(store)
    state.begin()
    kept = state.scan()
    left = [weakref.ref(state.scan()) for _ in range(3)]
    assert [rows() for rows in left] == [None] * 3
    state.forget()
    assert list(kept) == []


class FailingStore(MemoryStateStore):
    """A store in which every ``get`` fails, and a scan fails after the first row."""

    def get(self, key: bytes) -> bytes | None:
        raise Damaged("a row fails its checksum")

    def window(self, start: bytes, *_: object) -> Window:
        if not start:
            return [(b"a", b"1")], b"a"
        raise Damaged("a row fails its checksum")


@pytest.mark.parametrize("is_staged", [False, True])
def test_the_first_read_error_is_recorded_even_if_caught(is_staged: bool) -> None:
    """Both a query's view and a command's state record the first read error, even if the state machine catches it."""
    view: Reader | StagedState = Reader(FailingStore())
    if is_staged:
        view = StagedState(FailingStore())
        view.begin()
        view.put(b"z", b"own")
        assert view.get(b"z") == b"own"
    assert view.failure is None
    rows = view.scan()
    assert next(rows) == (b"a", b"1")
    with pytest.raises(StorageError) as first:
        next(rows)
    with pytest.raises(StorageError):
        view.get(b"a")
    assert view.failure is first.value
