"""A disk error ends the applier's work, whereas a query's own error concerns only its caller."""

import msgspec
import pytest

from replog.apply.submission_format import Commands
from replog.errors import StorageError
from replog.paxos.ballot import Slot
from replog.paxos.values import Batch, encode_value

from .harness import KEY, BadSectorStore, Run


def new_run() -> Run:
    run = Run(lambda state, command: state.put(command.payload, b"1") or b"", BadSectorStore())
    run(b"a")
    return run


def test_the_applier_goes_on_after_a_query_that_raises() -> None:
    run = new_run()
    with pytest.raises(TypeError):
        run.applier.query("not bytes")  # type: ignore[arg-type]
    assert (run(b"b"), run.applier.query(b"b")) == ([b""], b"1")


def test_the_applier_refuses_all_work_after_a_disk_error_in_a_query() -> None:
    run = new_run()
    with pytest.raises(StorageError, match="the disk failed"):
        run.applier.query(b"unreadable")
    for work in (lambda: run.applier.query(b"a"), lambda: run(b"b"), run.applier.begin_flush):
        with pytest.raises(StorageError):
            work()


def test_an_interrupted_slot_cannot_be_continued_after_a_disk_error() -> None:
    run = Run(lambda state, command: state.get(command.payload, b""), BadSectorStore())
    run.open()
    commands = Commands(run.session, 1, 1, [b"a", b"unreadable"], KEY)
    run.applier.begin(Slot(2), encode_value(Batch(0, [msgspec.msgpack.encode(commands)])))
    for _ in range(2):
        with pytest.raises(StorageError):
            run.applier.run(lambda: False)
    assert run.applier.applied_through == 1
