"""Clients and nodes with different versions of a service, and declarations that would make them disagree."""

from __future__ import annotations

import json
from typing import Any

import attrs
import pytest

import replog
from replog.recipes import Queue
from replog.service.values.value_codecs import pack
from replog.testing import Sandbox


def release(field: str, *, extra: bool = False, **keywords: Any) -> Any:
    """Return a service whose class ``Lot`` has the given field. ``extra`` adds a field with a default."""
    fields = {name: attrs.field(type=str | None, default=None) for name in [field, *["note"] * extra]}
    Lot: Any = attrs.make_class("Lot", fields, frozen=True)
    previous = keywords.get("previous")

    class House(replog.Service, **keywords):
        row = Lot
        lots = replog.Table[str, Lot]()
        if previous and field != "bidder":
            lots.migrate(to=2, old=previous.row, up=lambda lot: Lot(lot.bidder))

        @replog.command
        def bid(self, name: str) -> Lot:
            self.lots["a"] = lot = Lot(*[name] * len(fields))
            return lot

        @replog.query
        def count(self) -> int:
            return len(self.lots)

        @replog.query
        def refuse(self) -> None:
            rejection = replog.Rejected("too low")
            vars(rejection)["lot"] = self.lots["a"]
            raise rejection

    return House


def watched(sandbox: Sandbox, service: Any) -> Any:
    ((key, value),) = sandbox._store.scan(service.lots.watch_prefix, None)
    return service.lots.decode_change(key, value)[1]


def test_a_renamed_field_never_reads_as_its_default() -> None:
    old = release("bidder")
    new, sandbox = release("leader", version=2, previous=old), Sandbox(old())
    for machine in (old(), new()):
        sandbox.restart(machine)
        with pytest.raises(replog.CommandFailed, match="replog upgrade activate 2"):
            sandbox.call(new.bid, "ann")
        assert sandbox.call(new.count) == 0
    assert sandbox.call(old.bid, "ann").bidder == watched(sandbox, new).leader == "ann"
    with pytest.raises(TypeError, match="no field bidder"):
        sandbox.call(new.refuse)

    sandbox.upgrade()
    with pytest.raises(replog.CommandFailed, match="Upgrade the client"):
        sandbox.call(old.bid, "bob")
    with pytest.raises(TypeError, match="upgrade this program"):
        watched(sandbox, old)
    with pytest.raises(TypeError, match="no field leader"):
        sandbox.call(old.refuse)
    assert (sandbox.call(old.count), watched(sandbox, new).leader) == (1, "ann")
    assert sandbox.call(new.bid, "bob").leader == "bob"


@pytest.mark.parametrize("kind", ["same version", "new version", "previous"])
def test_an_added_field_works_with_older_and_newer_clients(kind: str) -> None:
    old = release("bidder")
    keywords = {"same version": {}, "new version": {"version": 2}, "previous": {"version": 2, "previous": old}}[kind]
    new, sandbox = release("bidder", extra=True, **keywords), Sandbox(old())
    assert sandbox.call(new.bid, "ann") == new.row("ann", None)
    (sandbox.upgrade if keywords else sandbox.restart)(new())
    assert sandbox.call(old.bid, "bob") == watched(sandbox, old) == old.row("bob")


def test_the_command_line_shows_the_attributes_of_a_rejection() -> None:
    house = release("bidder")
    sandbox = Sandbox(house())
    sandbox.call(house.bid, "ann")
    shown = json.loads(sandbox.query(pack(["?query", {"method": "refuse", "request": pack(["refuse", {}])}])))
    assert shown == {"rejected": "Rejected", "args": ["too low"], "attributes": {"lot": {"bidder": "ann"}}}


@attrs.frozen
class Bid:
    amount: int


class Plain(replog.Service):
    bids = replog.Table[str, int]()


class Incomplete(replog.Part):
    rows = replog.Table[str, int]


MIGRATED = "bids = replog.Table[str, list[Bid]]()\n bids.migrate(to=2, old={}, up=Bid, down=id)\n "


@pytest.mark.parametrize(
    ("keywords", "body", "message"),
    [
        ("version=2", MIGRATED.format("int") + "@replog.command\n def f(self) -> list[Bid]: ...", "previous=OldClass"),
        ("version=2", MIGRATED.format("int") + "@replog.query\n def f(self, bid: Bid) -> None: ...", "previous=Old"),
        ("version=2, previous=Plain", MIGRATED.format("str"), r"old= in bids.migrate\(to=2, old=str\)"),
        ("version=2", "Plain.bids.migrate(to=2, old=int, up=Bid)", "a class that is already defined"),
        ("version=2", "bids = replog.Table[str, int](row_version=2)", "min_version=2"),
        ("", "rows = replog.Table[str, int]", "add parentheses"),
        ("", "jobs = Queue[int]", "add parentheses"),
        ("", "part = Incomplete", "add parentheses"),
        ("", "part = Incomplete()", r"Incomplete\.rows is the class"),
    ],
)
def test_an_invalid_declaration_raises_an_error_naming_the_cause(keywords: str, body: str, message: str) -> None:
    with pytest.raises(TypeError, match=message):
        exec(f"class New(replog.Service, {keywords}):\n {body}", {**globals(), "Queue": Queue})


def test_a_wrong_old_type_in_a_migration_is_reported_at_start() -> None:
    class New(replog.Service, version=2):
        bids = replog.Table[str, Bid]()
        bids.migrate(to=2, old=Bid, up=lambda bid: bid, down=lambda bid: bid)

    with pytest.raises(replog.SchemaChanged, match=r"old= in bids.migrate\(to=2, old=Bid\)"):
        Sandbox(Plain()).restart(New())


def test_returning_a_record_requires_a_return_annotation() -> None:
    class Unannotated(replog.Service):
        @replog.command
        def bid(self):  # type: ignore[no-untyped-def]
            return Bid(1)

    with pytest.raises(replog.CommandFailed, match=r"annotate the result.*-> Bid"):
        Sandbox(Unannotated()).call(Unannotated.bid)
