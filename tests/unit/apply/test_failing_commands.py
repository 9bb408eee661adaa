"""A command that raises, whatever it raises, is an error reply with its writes undone; it never harms a replica."""

import asyncio
import gc
import sys
import warnings
import weakref
from collections.abc import Generator, Iterator

import msgspec
import pytest
import trio

from replog.apply.execution import command_loop
from replog.apply.limits import FAILURE_BYTES_MAX
from replog.apply.outcomes import Replies
from replog.apply.submission_format import Commands
from replog.errors import Lacking, StorageError, error_text
from replog.process.resource_limits import COMMAND_MEMORY_BYTES, has_memory
from replog.state_machine import Command, State, StateMachine

from .harness import KEY, Run


class Unprintable(Exception):
    def __str__(self) -> str:
        raise SystemExit("in __str__")


class HugeMessageError(Exception):
    def __str__(self) -> str:
        return "x" * 10_000_000


class Classless(Exception):
    """An exception whose ``__class__`` raises, as that of a proxy object might."""

    @property
    def __class__(self) -> type:  # type: ignore[override]
        raise ValueError("of no class")


class CustomBaseException(BaseException):
    """A ``BaseException`` that is not an ``Exception``."""


def recursion() -> None:
    recursion()


def exits() -> None:
    sys.exit(3)


def unencodable() -> None:
    raise ValueError("\udc80 is half a character")


def raise_it(error: BaseException) -> None:
    raise error


RAISED = {
    "SystemExit": exits,
    "KeyboardInterrupt": lambda: raise_it(KeyboardInterrupt()),
    "GeneratorExit": lambda: raise_it(GeneratorExit()),
    "StopIteration": lambda: next(iter(())),
    "CancelledError": lambda: raise_it(asyncio.CancelledError()),
    "RecursionError": recursion,
    "CustomBaseException": lambda: raise_it(CustomBaseException()),
    "Classless": lambda: raise_it(Classless()),
    "Unprintable": lambda: raise_it(Unprintable()),
    "HugeMessageError": lambda: raise_it(HugeMessageError()),
    "ValueError": unencodable,
    "ExceptionGroup": lambda: raise_it(ExceptionGroup("two", [ValueError("a"), KeyError("b")])),
    "AssertionError": lambda: raise_it(AssertionError("ours look alike")),
    "TrioInternalError": lambda: raise_it(trio.TrioInternalError("not trio's")),
    "MemoryError": lambda: b"x" * (1 << 60),
}


@pytest.mark.parametrize("name", RAISED)
def test_any_exception_fails_only_its_command_and_undoes_its_writes(name: str) -> None:
    """The failed command's writes are undone, the slot's other commands run, and the state can be flushed."""

    def apply(state: State, command: Command) -> bytes:
        state.put(command.payload, b"written")
        if command.payload == b"bad":
            RAISED[name]()
        return b"done"

    run = Run(apply)
    before, failed, after = run(b"a", b"bad", b"b")
    assert (before, after) == (b"done", b"done")
    assert isinstance(failed, str)
    assert failed.startswith(name)
    assert len(failed) <= FAILURE_BYTES_MAX
    run.flush()
    assert [key for key, _ in run.store.scan(b"", None)] == [b"a", b"b"]


@pytest.mark.parametrize("reply", [None, "text", 7, bytearray(b"b"), memoryview(b"m"), [b"l"]])
def test_a_non_bytes_reply_fails_the_command(reply: object) -> None:
    """A command fails if ``apply`` returns anything but ``bytes``."""
    run = Run(lambda state, command: reply)  # type: ignore[arg-type, return-value]
    (failed,) = run(b"a")
    assert failed == f"TypeError: apply must return bytes, not {type(reply).__name__}"


def test_an_async_or_generator_method_is_rejected_at_class_definition() -> None:
    """An async or generator method is rejected when the class is defined. Otherwise every call would fail later."""

    async def apply(self: object, state: State, command: Command) -> bytes:
        return b""

    def query(self: object, view: object, request: bytes) -> Iterator[bytes]:
        yield b""

    for method in (apply, query):
        with pytest.raises(TypeError, match=f"Lazy.{method.__name__} must be a plain function"):
            type("Lazy", (StateMachine,), {method.__name__: method})


def test_a_command_is_retried_after_a_transient_memory_error() -> None:
    """After a transient ``MemoryError``, the command is retried and takes effect once, as on the other replicas."""
    moments = iter([True, False, False, True, False])

    def apply(state: State, command: Command) -> bytes:
        count = int(state.get(b"count", b"0")) + 1
        state.put(b"count", b"%d" % count)
        if next(moments):
            raise MemoryError
        return b"%d" % count

    assert Run(apply)(b"a", b"b", b"c") == [b"1", b"2", b"3"]


def test_a_memory_error_is_retried_even_at_the_slots_reply_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    """A command is retried after a ``MemoryError`` even if cached replies have used up the slot's reply limit."""
    monkeypatch.setattr(command_loop, "SLOT_REPLIES_BYTES_MAX", 100)
    moments = iter([True, False])

    def apply(state: State, command: Command) -> bytes:
        if command.payload == b"new" and next(moments):
            raise MemoryError
        return command.payload * 20

    run = Run(apply)
    before = run(b"old", b"old")
    submission = Commands(run.session, 1, 1, [b"old", b"old", b"new"], KEY)
    told = run.slot(msgspec.msgpack.encode(submission))
    replies = [reply for message in told if isinstance(message, Replies) for reply in message.replies]
    assert replies == [*before, b"new" * 20]


def deepest(level: int = 0) -> int:
    try:
        return deepest(level + 1)
    except RecursionError:
        return level


def test_a_retry_has_the_same_stack_depth_as_the_first_attempt() -> None:
    """A retry after a ``MemoryError`` gets the same stack depth, so a deeply recursive command still succeeds."""
    moments = iter([False, True, False])

    def apply(state: State, command: Command) -> bytes:
        if next(moments):
            raise MemoryError
        return b"%d" % deepest()

    first, again = Run(apply)(b"a", b"b")
    assert first == again


def test_a_retry_is_validated_and_rolled_back_like_a_first_attempt() -> None:
    """A retry's return value is checked like a first attempt's, and its writes are undone if it fails."""
    moments = iter([True, False, True, False])

    def apply(state: State, command: Command) -> bytes:
        state.put(b"n", command.payload)
        if next(moments):
            raise MemoryError
        if command.payload == b"raise":
            raise ValueError("as asked")
        return "text"  # type: ignore[return-value]

    run = Run(apply)
    assert run(b"raise", b"text") == ["ValueError: as asked", "TypeError: apply must return bytes, not str"]
    assert run.store.get(b"n") is None


@pytest.mark.parametrize("tries", [1, 2])
def test_a_persistent_memory_error_stops_the_node(monkeypatch: pytest.MonkeyPatch, tries: int) -> None:
    """A node that is out of memory stops, because other replicas may succeed. No part of the slot becomes durable."""
    asked = iter([COMMAND_MEMORY_BYTES] * (tries - 1) + [2**60] * 2)  # more than any process gets
    monkeypatch.setattr(command_loop, "has_memory", lambda _size: has_memory(next(asked)))

    def apply(state: State, command: Command) -> bytes:
        state.put(command.payload, b"written")
        if command.payload == b"b":
            raise MemoryError
        return b"done"

    run = Run(apply)
    with pytest.raises(Lacking, match=r"had too little memory.*1,073,741,824 bytes.*LimitAS.*restart the node"):
        run(b"a", b"b")
    for forbidden in (lambda: run(b"c"), run.applier.begin_flush):
        with pytest.raises(StorageError, match="half applied"):
            forbidden()


class ReferencedObject:
    """An object that a command references when it fails."""


def test_a_failed_commands_locals_are_freed_immediately(monkeypatch: pytest.MonkeyPatch) -> None:
    """The local variables of a failed command are freed immediately.

    Otherwise failed commands would fill the memory, and one that uses all of it would stop every replica at every
    start.
    """
    hoards: list[weakref.ref[ReferencedObject]] = []

    def apply(state: State, command: Command) -> bytes:
        hoard = ReferencedObject()
        hoards.append(weakref.ref(hoard))
        raise (MemoryError if command.payload == b"greedy" else ValueError)

    monkeypatch.setattr("replog.apply.execution.command_loop._has_memory", lambda: hoards[-1]() is None)
    gc.disable()
    try:
        assert Run(apply)(b"greedy", b"a") == ["MemoryError: ", "ValueError: "]
        assert [hoard() for hoard in hoards] == [None] * 3  # the greedy command ran twice
    finally:
        gc.enable()


def test_a_failed_commands_generator_cannot_write_when_finalized() -> None:
    """A failed command's suspended generator is finalized later.

    Its writes reach neither the state nor a later command.
    """

    def noting(state: State) -> Generator[None]:
        try:
            yield
        finally:
            state.put(b"noted", b"1")

    def apply(state: State, command: Command) -> bytes:
        gc.collect()  # may happen at any time
        steps = noting(state)
        next(steps)
        if command.payload == b"bad":
            raise ValueError
        return b""

    run = Run(apply)
    for payloads in ([b"bad", b"bad", b"bad"], [b"bad"]):
        run(*payloads)
        assert run.store.get(b"noted") is None
    run(b"good")
    assert run.store.get(b"noted") == b"1"


@pytest.mark.parametrize("action", ["error", "default", "ignore"])
def test_a_warning_never_raises_inside_a_command(action: str) -> None:
    """A warning never raises inside a command, so a replica started with ``-W error`` replies like the others."""

    def apply(state: State, command: Command) -> bytes:
        try:
            warnings.warn("deprecated", DeprecationWarning, stacklevel=1)
        except DeprecationWarning:
            return b"raised"
        return b"warned"

    run = Run(apply)
    with warnings.catch_warnings(record=True):
        warnings.simplefilter(action)  # type: ignore[arg-type]
        assert run(b"a", b"b") == [b"warned", b"warned"]
        assert warnings.filters[0][0] == action
    with warnings.catch_warnings(record=True):
        warnings.resetwarnings()  # remove every filter that raises
        assert run(b"c") == [b"warned"]


def test_error_text_is_bounded_and_never_raises() -> None:
    """``error_text`` must handle any exception that user code can raise."""
    assert error_text(ValueError("why")) == b"ValueError: why"
    assert error_text(Unprintable()) == b"Unprintable: its text can't be told"
    assert len(error_text(HugeMessageError())) == 1_000
    assert error_text(ValueError("\udc80")) == b"ValueError: \\udc80"
