"""``check_store`` passes correct stores, and names the first record at which a faulty one goes wrong."""

import json
import uuid

import pytest
import trio

import replog
from replog.recipes import Log
from replog.testing import check_store

from .log_fixtures import Journal, ListStore, Note

VALUES = list(map(Note, "abcad"))


class Seen:
    def __init__(self):
        self.texts = []

    def apply(self, record):
        self.texts.append(text := record.value.text)
        return KeyError(self.texts.count(text)), float("nan")

    def snapshot(self, file):
        file.write(json.dumps(self.texts).encode())

    def restore(self, file):
        self.texts = json.load(file)


class RandomId:
    def apply(self, record):
        return record.value.text == "c" and uuid.uuid4()


class Forgetful(Seen):
    def snapshot(self, file):
        file.write(b"[]")


class Draining(Seen):
    def snapshot(self, file):
        super().snapshot(file)
        self.texts.clear()


class Merging(Seen):
    def restore(self, file):
        self.texts += json.load(file)


class Unreadable(Seen):
    def snapshot(self, file):
        file.write(repr(self.texts).encode())


@pytest.mark.parametrize(
    ("store", "message"),
    [
        (RandomId, "not deterministic.*record 3"),
        (Forgetful, "leaves out.*record 4"),
        (Draining, "changes.*record 4"),
        (Merging, "keeps.*record 4"),
        (Unreadable, "restore after record 1"),
    ],
)
def test_a_fault_is_named_with_its_record(store, message):
    for correct in (Seen, ListStore):
        check_store(Journal.notes, correct, iter(VALUES))
    with pytest.raises(AssertionError, match=message):
        check_store(Journal.notes, store, VALUES)


def test_a_store_may_change_the_value_that_it_gets():
    class Batches(replog.Service):
        numbers = Log[list[int]]()

    class Consuming:
        def apply(self, record):
            return record.value.pop()

    check_store(Batches.numbers, Consuming, [[1, 2], [3, 4]])


async def test_an_async_store_runs_under_the_callers_library():
    class Async(Forgetful):
        async def apply(self, record):
            return await trio.to_thread.run_sync(super().apply, record)

    with pytest.raises(AssertionError, match=r"leaves out.*record 4"):
        check_store(Journal.notes, Async, VALUES)


@pytest.mark.parametrize(
    "arguments",
    [(Journal, Seen, VALUES), (Journal.notes, list, VALUES), (Journal.notes, Seen, "ab"), (Journal.notes, Seen, [])],
)
def test_a_check_that_could_find_nothing_is_refused(arguments):
    with pytest.raises((TypeError, ValueError)):
        check_store(*arguments)


def test_a_store_without_results_gets_a_warning():
    with pytest.warns(UserWarning, match="only None"):
        check_store(Journal.notes, type("Plain", (list,), {"apply": list.append}), VALUES)
