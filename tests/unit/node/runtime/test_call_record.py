"""A node's start blames the call in which it died, but only on evidence (S6)."""

import faulthandler
import sys
import types

import pytest

from replog.apply.execution.incidents import Ending
from replog.apply.execution.running_call import CallRefused
from replog.node.runtime.call_record import CallRecord
from replog.process.call_clock import BEGAN, GIVEN_UP
from replog.storage.datadir.call_files import NOTE_FILE, STACK_FILE
from replog.storage.state import lmdb_store
from tests.unit.node.runtime.test_watchdog import App


def opened(folder, limit_s=10.0):
    return CallRecord(folder, App(), limit_s)


def die_inside(folder, header=None, *, file=__file__, is_given_up=False):
    """Leave the files as a process does that ends inside a call. With ``header``, the stack is dumped below it."""
    record = opened(folder)

    def culprit():
        if header is not None:
            with open(folder / STACK_FILE, "wb", 0) as dump:
                dump.write(header)
                faulthandler.dump_traceback(dump, all_threads=not is_given_up)
        record.call.note[GIVEN_UP] = is_given_up * record.call.note[BEGAN]
        left = (folder / NOTE_FILE).read_bytes()
        record.call.note[GIVEN_UP] = 0
        raise SystemExit(left)

    culprit.__code__ = culprit.__code__.replace(co_filename=file)
    with pytest.raises(SystemExit) as raised:
        record.call.run(1, b"call", 7, culprit)
    (folder / NOTE_FILE).write_bytes(raised.value.code)


def refusal(record):
    try:
        return record.call.run(1, b"call", 8, str)
    except CallRefused as error:
        return str(error)


CRASH = b"Fatal Python error: Segmentation fault\n\n"


def test_a_crash_is_blamed_at_once_and_the_refusal_outlives_further_starts(tmp_path):
    die_inside(tmp_path, CRASH, file="/srv/bäckerei/übung.py")
    record = opened(tmp_path)
    assert record.dump
    assert refusal(record).startswith("culprit (übung.py:")
    record.close()
    record = opened(tmp_path)
    assert "crashed a node (Segmentation fault)" in refusal(record)
    assert (record.dump, len(record.call.incidents.all)) == ("", 1)


def test_a_call_for_which_the_process_has_restarted_is_blamed(tmp_path):
    die_inside(tmp_path, b"", is_given_up=True)
    assert refusal(opened(tmp_path)).startswith("culprit (test_call_record.py:")


@pytest.mark.parametrize("is_given_up", [False, True])
def test_a_crash_or_a_wait_in_the_store_is_no_incident(tmp_path, is_given_up):
    die_inside(tmp_path, CRASH, file=lmdb_store.__file__, is_given_up=is_given_up)
    assert opened(tmp_path).call.incidents.all == ()


def test_a_crash_of_another_thread_counts_only_as_a_death(tmp_path):
    die_inside(tmp_path)
    (tmp_path / STACK_FILE).write_bytes(
        CRASH + b'Current thread 0x0001 (most recent call first):\n  File "a", line 1 in b\n'
    )
    assert opened(tmp_path).last_incident.ending is Ending.DEATH


def test_two_kills_blame_nothing_and_three_do(tmp_path):
    for _ in range(3):
        die_inside(tmp_path)  # the call would be refused here
    assert "3 times in a row" in refusal(opened(tmp_path))


@pytest.mark.parametrize("has_restarted", [False, True])
@pytest.mark.parametrize("change", ["module", "limit"])
def test_other_code_or_another_limit_ends_a_refusal(tmp_path, monkeypatch, change, has_restarted):
    monkeypatch.setitem(sys.modules, "helper", module := types.ModuleType("helper"))
    (source := tmp_path / "helper.py").write_text("old")
    module.__file__ = str(source)
    die_inside(tmp_path, CRASH)
    known = opened(tmp_path).call.incidents.all if has_restarted else ()
    source.write_text("new" if change == "module" else "old")
    record = opened(tmp_path, 20.0 if change == "limit" else 10.0)
    record.call.incidents.merge(known)  # as a peer with the old code would send
    assert refusal(record) == ""


def test_a_node_runs_without_files_that_it_cannot_use(tmp_path):
    for name in (NOTE_FILE, STACK_FILE):
        (tmp_path / name).mkdir()
    (tmp_path / "runaway-calls").write_bytes(b"\x92torn")
    record = opened(tmp_path)
    assert refusal(record) == ""
    record.close()


def test_a_clean_stop_leaves_no_file(tmp_path):
    opened(tmp_path).close()
    assert not list(tmp_path.iterdir())
