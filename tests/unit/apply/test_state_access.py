"""``put``, ``get``, ``delete`` and ``scan`` validate their arguments at the call, identically for both stores."""

import array
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from replog.apply.execution import state_access
from replog.apply.execution.fixed_stack import FRAMES
from replog.apply.execution.state_access import Reader, Rows
from replog.errors import Damaged, StorageError
from replog.state_machine import KEY_BYTES_MAX, VALUE_BYTES_MAX, WRITES_BYTES_MAX, WRITES_MAX, Command, State, StateView
from replog.storage.state.memory_store import MemoryStateStore
from replog.storage.state.write_buffer import Window

from .harness import Machine, Run, new_store


class Bytes(bytes):
    """A ``bytes`` subclass. LMDB would use its raw bytes, but a dictionary would use the subclass's comparison."""


WRONG: dict[str, Callable[[State], object]] = {
    "put a str key": lambda state: state.put("k", b"v"),  # type: ignore[arg-type]
    "put a str value": lambda state: state.put(b"k", "v"),  # type: ignore[arg-type]
    "put an int value": lambda state: state.put(b"k", 7),  # type: ignore[arg-type]
    "put None": lambda state: state.put(b"k", None),  # type: ignore[arg-type]
    "put a bytearray": lambda state: state.put(b"k", bytearray(b"v")),
    "put a memoryview": lambda state: state.put(b"k", memoryview(b"v")),
    "put an array": lambda state: state.put(b"k", array.array("b", b"v")),  # type: ignore[arg-type]
    "put a subclass": lambda state: state.put(Bytes(b"k"), b"v"),
    "put a value of a subclass": lambda state: state.put(b"k", Bytes(b"v")),
    "put an empty key": lambda state: state.put(b"", b"v"),
    "put a long key": lambda state: state.put(b"k" * (KEY_BYTES_MAX + 1), b"v"),
    "put a long value": lambda state: state.put(b"k", bytes(VALUE_BYTES_MAX + 1)),
    "put a bytearray as key": lambda state: state.put(bytearray(b"k"), b"v"),
    "delete a str": lambda state: state.delete("zz"),  # type: ignore[arg-type]
    "delete nothing": lambda state: state.delete(b""),
    "delete a long key": lambda state: state.delete(b"k" * 512),
    "delete None": lambda state: state.delete(None),  # type: ignore[arg-type]
    "get a str": lambda state: state.get("k"),  # type: ignore[call-overload]
    "get a list": lambda state: state.get([1]),  # type: ignore[call-overload]
    "get nothing": lambda state: state.get(b""),
    "get a long key": lambda state: state.get(b"k" * 600),
    "scan a str": lambda state: list(state.scan("k")),  # type: ignore[arg-type]
    "scan None": lambda state: list(state.scan(None)),  # type: ignore[arg-type]
    "scan from a str": lambda state: list(state.scan(start="k")),  # type: ignore[arg-type]
    "scan to an int": lambda state: list(state.scan(stop=5)),  # type: ignore[arg-type]
    "scan, not iterated": lambda state: state.scan("k"),  # type: ignore[arg-type]
}


@pytest.mark.parametrize("kind", ["memory", "lmdb"])
@pytest.mark.parametrize("wrong", WRONG)
def test_an_unstorable_write_fails_only_its_command(wrong: str, kind: str, tmp_path: Path) -> None:
    """With either store, the command fails and its earlier writes are undone. The next command and flush succeed."""
    store = new_store(kind, tmp_path)

    def apply(state: State, command: Command) -> bytes:
        state.put(b"own/" + command.payload, b"written before")
        if command.payload == b"wrong":
            WRONG[wrong](state)
        return b"done"

    run = Run(apply, store)
    good, failed, after = run(b"a", b"wrong", b"b")
    assert (good, after) == (b"done", b"done")
    assert isinstance(failed, str)
    assert failed.startswith(("TypeError", "ValueError"))
    run.flush()
    assert [key for key, _ in store.scan(b"own/", b"own0")] == [b"own/a", b"own/b"]
    assert run.applier.misuse == failed
    store.close()


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["memory", "lmdb"])
def test_a_key_and_value_of_the_maximum_size_are_stored(kind: str, tmp_path: Path) -> None:
    """The limits are inclusive, and both stores can hold a key and a value of the maximum size."""
    store = new_store(kind, tmp_path)
    key, value = b"k" * KEY_BYTES_MAX, bytes(VALUE_BYTES_MAX)

    def apply(state: State, command: Command) -> bytes:
        state.put(key, value)
        state.put(b"empty", b"")
        state.delete(b"x" * KEY_BYTES_MAX)
        return b"%d" % len(list(state.scan(b"k" * KEY_BYTES_MAX)))

    run = Run(apply, store)
    assert run(b"a") == [b"1"]
    run.flush()
    assert (store.get(key), store.get(b"empty")) == (value, b"")
    store.close()


@pytest.mark.parametrize("kind", ["memory", "lmdb"])
def test_scan_bounds_may_exceed_the_maximum_key_length(kind: str, tmp_path: Path) -> None:
    """A scan's bounds may be longer than the longest key, so pagination can resume after any key."""
    store = new_store(kind, tmp_path)
    keys = [b"k" * KEY_BYTES_MAX, b"k" * (KEY_BYTES_MAX - 1) + b"l", b"m"]

    def apply(state: State, _command: Command) -> bytes:
        for key in keys:
            state.put(key, b"")
        return b""

    run = Run(apply, store)
    run(b"a")
    for is_flushed in (False, True):
        view = Reader(store)
        for is_reverse in (False, True):
            order = keys[::-1] if is_reverse else keys
            behind, before = keys[0] + b"\0", keys[0] + b"\0" * 600
            assert [key for key, _ in view.scan(start=behind, is_reverse=is_reverse)] == [
                k for k in order if k != keys[0]
            ]
            assert [key for key, _ in view.scan(stop=before, is_reverse=is_reverse)] == keys[:1]
            assert list(view.scan(keys[0] + b"x", is_reverse=is_reverse)) == []
        if not is_flushed:
            run.flush()
    store.close()


@pytest.mark.slow
def test_a_commands_writes_are_bounded() -> None:
    """A command that writes too many keys or bytes fails like any other. The next command gets the full limits."""

    def apply(state: State, command: Command) -> bytes:
        if command.payload == b"many":
            for number in range(2**40):
                state.put(b"%d" % number, b"")
        if command.payload == b"much":
            for number in range(2**40):
                state.put(b"%d" % number, bytes(2**20))
        if command.payload == b"deletes":
            for number in range(2**40):
                state.delete(b"%d" % number)
        for number in range(WRITES_BYTES_MAX // VALUE_BYTES_MAX):
            state.put(b"large/%d" % number, bytes(VALUE_BYTES_MAX))
        return b"fits"

    run = Run(apply)
    fits, many, much, deletes, again = run(b"", b"many", b"much", b"deletes", b"")
    assert (fits, again) == (b"fits", b"fits")
    assert many == deletes == f"ValueError: one command writes at most {WRITES_MAX:,} keys"
    assert much == f"ValueError: put: one command writes at most {WRITES_BYTES_MAX:,} bytes"


def test_a_leaked_state_cannot_read_or_write() -> None:
    """A ``State`` cannot read or write after its ``apply`` call, so no write leaks into another command."""
    kept: list[State] = []

    def apply(state: State, command: Command) -> bytes:
        kept.append(state)
        return b"kept"

    run = Run(apply)
    run(b"a")
    for use in (
        lambda: kept[0].put(b"k", b"v"),
        lambda: kept[0].delete(b"k"),
        lambda: kept[0].get(b"k"),
        lambda: list(kept[0].scan()),
    ):
        with pytest.raises(RuntimeError, match="after its apply call"):
            use()
    run(b"b")
    assert list(run.store.scan(b"", None)) == []


def test_an_unreferenced_state_object_is_reused_for_the_next_command() -> None:
    """The applier reuses a ``State`` that no command has kept a reference to.

    A new ``State`` and its context for each command would cost eight times as much as the commands. The check relies on
    reference counts, which differ between Python versions.
    """
    seen: set[int] = set()
    run = Run(lambda state, _command: seen.add(id(state)) or b"done")
    run(*[b""] * 50)
    assert len(seen) == 1


def test_an_iterator_ends_with_its_command() -> None:
    """An open scan ends with its command.

    What it saw later would depend on read windows and flushes, not on the log.
    """
    kept: list[Any] = []

    def apply(state: State, command: Command) -> bytes:
        if not kept:
            rows = state.scan(b"")
            kept.append(rows)
            return next(rows)[0]
        return b"%d" % len(list(kept[0]))

    run = Run(apply)
    for number in range(20):
        run.store.write({b"%02d" % number: b"v"})
    assert run(b"a", b"b") == [b"00", b"0"]


class Failing(MemoryStateStore):
    """A store whose ``get`` fails while ``is_failing`` is set."""

    is_failing = False

    def get(self, key: bytes) -> bytes | None:
        if self.is_failing:
            raise Damaged("a row fails its checksum")
        return super().get(key)


def test_a_scan_read_by_another_thread_is_recorded_as_misuse() -> None:
    """A scan cannot be closed while another thread reads it. The applier records the misuse for the simulator."""
    threads: list[threading.Thread] = []
    is_inside, may_end = threading.Event(), threading.Event()

    class Slow(MemoryStateStore):
        def window(self, *arguments: Any) -> Window:
            is_inside.set()
            may_end.wait(10.0)
            return super().window(*arguments)

    def apply(state: State, command: Command) -> bytes:
        if command.payload == b"thread":
            threads.append(threading.Thread(target=list, args=(state.scan(),)))
            threads[0].start()
            is_inside.wait(10.0)
        return b"done"

    run = Run(apply, Slow())
    assert run(b"thread", b"a") == [b"done", b"done"]
    may_end.set()
    threads[0].join()
    assert "another thread" in run.applier.misuse


@pytest.mark.slow
def test_a_scan_in_another_thread_never_crashes_the_interpreter() -> None:
    """A running generator cannot be closed."""
    for _ in range(1500):
        test_a_scan_read_by_another_thread_is_recorded_as_misuse()


def test_a_failed_read_stops_the_node_even_if_the_state_machine_catches_it() -> None:
    """The reply would depend on one replica's disk, so the node stops and nothing of that slot becomes durable."""

    def apply(state: State, command: Command) -> bytes:
        try:
            return state.get(b"k", b"nothing")
        except Exception:
            state.put(b"k", b"swallowed")
            return b"swallowed"

    store = Failing()
    run = Run(apply, store)
    assert run(b"a") == [b"nothing"]
    store.is_failing = True
    with pytest.raises(Damaged):
        run(b"b")
    store.is_failing = False
    for forbidden in (lambda: run(b"c"), run.applier.begin_flush):
        with pytest.raises(StorageError, match="half applied"):
            forbidden()


def test_a_storage_error_from_user_code_is_an_error_reply() -> None:
    """A ``StorageError`` from user code is an error reply.

    It would recur at every restart, so it must not stop a node.
    """

    def apply(state: State, command: Command) -> bytes:
        raise StorageError("made up")

    run = Run(apply)
    assert run(b"a") == ["StorageError: made up"]


def test_a_query_rejects_the_same_invalid_arguments_as_a_command() -> None:
    """A query's view rejects the same invalid arguments as a command's state."""
    view = Reader(MemoryStateStore())
    for wrong in (b"", b"k" * 600, "k", 3):
        with pytest.raises((TypeError, ValueError)):
            view.get(wrong)  # type: ignore[call-overload]
    with pytest.raises(TypeError):
        view.scan("k")  # type: ignore[arg-type]


def test_a_write_in_a_query_raises_and_advises_a_command() -> None:
    """``put`` and ``delete`` on a query's view raise an error that says to submit a command."""
    view = Reader(MemoryStateStore())
    for write in (lambda: view.put(b"k", b"v"), lambda: view.delete(b"k")):
        with pytest.raises(TypeError, match="a query can't write: submit a command"):
            write()


def in_depth(levels: int, act: Callable[[], bytes]) -> bytes:
    return in_depth(levels - 1, act) if levels else act()


def rows_from(rows: Rows, levels: int) -> bytes:
    """Count the remaining rows of a scan from ``levels`` frames deeper."""
    return in_depth(levels, lambda: b"%d" % sum(1 for _ in rows))


def written(state: State) -> Rows:
    """Delete and put some rows, and return a scan over them."""
    for number in range(100, 120):
        state.delete(b"k%d" % number)
    state.put(b"k3", b"again")
    return state.scan(b"k")


def write_during_scan(rows: Rows, state: State, levels: int) -> bytes:
    """Read a scan's first key, write from ``levels`` frames deeper while the scan is open, and return the key."""
    first = next(rows)[0]
    return in_depth(levels, lambda: state.put(b"k2", b"new") or first)


READS: dict[str, Callable[[State, int], bytes]] = {
    "get": lambda state, levels: in_depth(levels, lambda: state.get(b"k100", b"")),
    "scan": lambda state, levels: in_depth(levels, lambda: b"".join(key for key, _ in state.scan(b"k"))),
    "scan down": lambda state, levels: in_depth(
        levels, lambda: b"".join(key for key, _ in state.scan(start=b"k", is_reverse=True))
    ),
    "go on": lambda state, levels: rows_from(state.scan(b"k"), levels),
    "go on over own": lambda state, levels: rows_from(written(state), levels),
    "write beside a scan": lambda state, levels: write_during_scan(written(state), state, levels),
}


@pytest.mark.slow
@pytest.mark.parametrize("read", READS)
def test_a_read_near_the_recursion_limit_is_the_same_from_memory_or_file(read: str, tmp_path: Path) -> None:
    """Near the recursion limit, a read has the same result whether its row is in memory or in the file.

    Replicas flush at different times, and the in-memory store has no file.
    """

    def apply(state: State, command: Command) -> bytes:
        if command.payload == b"fill":
            for number in range(300):
                state.put(b"k%d" % number, b"v")
            return b""
        return READS[read](state, int(command.payload))

    answers = []
    for kind, is_flushed in (("memory", False), ("lmdb", False), ("lmdb", True)):
        run = Run(apply, new_store(kind, tmp_path / f"{kind} {is_flushed}"))
        run(b"fill")
        if is_flushed:
            run.flush()
        answers.append(run(*(b"%d" % levels for levels in range(FRAMES - 30, FRAMES))))
    assert answers[0] == answers[1] == answers[2]
    assert isinstance(answers[0][0], bytes)
    assert isinstance(answers[0][-1], str)


def test_a_failed_scan_does_not_affect_the_next_command(monkeypatch: pytest.MonkeyPatch) -> None:
    """A scan that fails, for example with a ``RecursionError``, leaves no trace for the next command.

    A replica that restarted between the two commands would not have that trace.
    """

    def fail(*_: object) -> None:
        monkeypatch.undo()
        raise RecursionError

    def apply(state: State, command: Command) -> bytes:
        state.put(command.payload, b"")
        if command.payload == b"fail":
            monkeypatch.setattr(state_access, "ref", fail)
            with pytest.raises(RecursionError):
                state.scan(b"k")
        return b",".join(key for key, _ in state.scan(b"k")) if command.payload == b"k" else b""

    assert Run(apply)(b"fail", b"k") == [b"", b"k"]


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["put", "delete"])
def test_a_rejected_write_has_no_effect(kind: str) -> None:
    """A write that raised has no effect, even if the state machine catches the error and continues."""

    def apply(state: State, command: Command) -> bytes:
        if command.payload:
            state.put(b"beyond", b"old")
            return b""
        for number in range(WRITES_MAX):
            state.put(b"%d" % number, b"")
        with pytest.raises(ValueError, match="at most 65,536 keys"):
            state.put(b"beyond", b"new") if kind == "put" else state.delete(b"beyond")
        state.put(b"0", b"again")
        state.delete(b"1")
        return state.get(b"beyond") or b"gone"

    run = Run(apply)
    assert run(b"first", b"")[1] == b"old"
    assert run.applier.query(b"beyond") == b"old"
    assert (run.applier.query(b"0"), run.applier.query(b"1")) == (b"again", b"")


@pytest.mark.slow
def test_a_rejected_write_does_not_count_towards_the_byte_limit() -> None:
    """Only successful writes count towards a command's byte limit."""

    def apply(state: State, _command: Command) -> bytes:
        for number in range(WRITES_BYTES_MAX // VALUE_BYTES_MAX - 1):
            state.put(b"%d" % number, bytes(VALUE_BYTES_MAX))
        state.put(b"half", bytes(VALUE_BYTES_MAX // 2))
        with pytest.raises(ValueError, match="one command writes at most"):
            state.put(b"more", bytes(VALUE_BYTES_MAX))
        state.put(b"more", bytes(VALUE_BYTES_MAX // 2))
        return b"written"

    assert Run(apply)(b"") == [b"written"]


KEEPERS: dict[str, Callable[[State], object]] = {
    "the state": lambda state: state,
    "a method": lambda state: state.put,
    "a function": lambda state: lambda: state,
    "a scan of it": lambda state: (state, state.scan()),
}


USES: tuple[Callable[[State], object], ...] = (
    lambda state: state.put(b"evil", b"x"),
    lambda state: state.delete(b"good"),
    lambda state: state.get(b"evil"),
    lambda state: list(state.scan()),
)


@pytest.mark.parametrize("is_failing", [False, True])
@pytest.mark.parametrize("what", KEEPERS)
def test_a_leaked_state_is_unusable_in_a_later_command(what: str, is_failing: bool) -> None:
    """A restart loses a leaked ``State``, so a replica that could use one would diverge from the others."""
    kept: list[Any] = []

    def apply(state: State, command: Command) -> bytes:
        if command.payload == b"keep":
            kept.append((state, KEEPERS[what](state)))
            if is_failing:
                raise ValueError("kept it all the same")
            return b""
        for old, _ in kept:
            for use in USES:
                with pytest.raises(RuntimeError, match="do not keep it"):
                    use(old)
        state.put(b"good", b"x")
        return state.get(b"good", b"")

    run = Run(apply)
    run(b"keep")
    assert run(b"use", b"keep", b"use", b"keep", b"keep", b"use")[::5] == [b"x", b"x"]
    assert run.applier.query(b"evil") == b""


def test_a_leaked_view_is_unusable_after_its_query() -> None:
    """Only the queried replica has a leaked view, so a command that could read from it would diverge."""
    kept: list[Any] = []

    class Keeping(Machine):
        def query(self, view: StateView, request: bytes) -> bytes:
            rows = view.scan()
            kept.append((view, rows))
            return next(rows)[0]

        def violations(self, view: StateView) -> Iterator[str]:
            kept.append((view, view.scan()))
            yield from (key.decode() for key, _ in view.scan())

    def apply(state: State, _command: Command) -> bytes:
        state.put(b"a", b"1")
        state.put(b"b", b"2")
        for view, rows in kept:
            assert list(rows) == []
            for use in (lambda view=view: view.get(b"a"), lambda view=view: list(view.scan())):
                with pytest.raises(RuntimeError, match="do not keep it"):
                    use()
        return b"%d" % len(kept)

    run = Run(apply)
    run(b"")
    run.applier._machine = run.applier.queries._machine = Keeping(apply)
    assert run.applier.query(b"") == b"a"
    assert run.applier.violations() == ["a", "b"]
    assert run(b"") == [b"2"]


@pytest.mark.slow
def test_the_stack_depth_of_a_read_does_not_depend_on_the_last_flush(tmp_path: Path) -> None:
    """An unflushed row is found with fewer nested calls. That must not change a reply near the recursion limit."""

    def total(state: State, parts: int) -> int:
        return len(state.get(b"price", b"")) + (total(state, parts - 1) if parts else 0)

    def apply(state: State, command: Command) -> bytes:
        if command.payload == b"price":
            state.put(b"price", b"1")
            return b""
        try:
            return b"%d" % total(state, FRAMES)
        except RecursionError:
            return b"%d" % total(state, int(command.payload))

    told = []
    for name, is_flushed in (("flushed", True), ("not flushed", False)):
        run = Run(apply, new_store("lmdb", tmp_path / name))
        run(b"price")
        if is_flushed:
            assert run.applier.begin_flush()
            run.applier.flush()
            run.applier.end_flush()
        told.append((run(*(b"%d" % parts for parts in range(FRAMES - 30, FRAMES))), run.applier.digest))
    assert told[0] == told[1]
