"""The warning about a state machine that changes data deep inside one of its attributes."""

import logging
from collections import Counter
from collections.abc import Callable
from functools import cached_property
from pathlib import Path
from typing import Any, ClassVar

import attrs
import pytest

import replog
import replog.blocking
from replog.node.monitoring import attribute_monitor
from replog.testing import Sandbox
from tests.polling import wait_until
from tests.ports import reserved_ports


@attrs.define
class Side:
    levels: dict[int, list[int]]


class Book(replog.StateMachine):
    shared: ClassVar[list[list[int]]] = [[]]

    def __init__(self, change: Callable[[Book], object]) -> None:
        self.change, self.log, self.unknown = change, logging.getLogger("book"), float("nan")
        self.total, self.counts, self.side, self.cache = 0, Counter(a=1), Side({1: []}), [0]

    @cached_property
    def rates(self) -> int:
        return 1

    def apply(self, state: replog.State, command: replog.Command) -> bytes:
        self.change(self)
        self.cache.append(self.log.isEnabledFor(len(self.cache) + self.rates))
        state.put(b"key", b"")
        return b""

    def query(self, view: replog.StateView, request: bytes) -> bytes:
        return b""


CHANGES: dict[str, Callable[[Any], object]] = {
    "counts": lambda book: book.counts.update("a"),
    "side": lambda book: book.side.levels[1].append(1),
    "shared": lambda book: book.shared[0].append(1),
}


@pytest.mark.parametrize("name", CHANGES)
def test_a_sandbox_names_the_changed_attribute_once(name: str) -> None:
    sandbox = Sandbox(Book(CHANGES[name]))
    with pytest.warns(replog.NondeterminismWarning, match=rf"changed self\.{name}\. .*recipes\.Log") as caught:
        sandbox.submit(b"")
    assert caught[0].filename == __file__
    sandbox.submit(b"")


def test_a_helper_that_a_command_builds_and_a_change_by_the_test_give_no_warning() -> None:
    sandbox = Sandbox(book := Book(id))
    book.change = lambda book: vars(book).setdefault("helper", [1])
    book.total = 7
    for _ in range(2):
        sandbox.submit(b"")
    assert book.helper == [1]


@pytest.mark.slow
def test_a_node_warns_in_its_status(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(attribute_monitor, "CHECK_INTERVAL_S", 0.01)
    members = {"n1": f"127.0.0.1:{reserved_ports(1)[0]}"}
    replog.format_directory(tmp_path, node="n1", members=members, cluster="test")
    config = replog.ReplicaConfig(data_dir=tmp_path, members=members)
    with replog.blocking.open_replica(config, Book(CHANGES["side"])) as replica:
        replica.submit(b"", timeout=60)
        wait_until(lambda: "self.side" in str(replica.status().warnings))
