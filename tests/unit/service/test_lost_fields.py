"""A client with an earlier record class writes a row that has data which the class lacks."""

from __future__ import annotations

from dataclasses import make_dataclass, replace
from typing import Any

import attrs
import pytest

import replog
from replog.recipes import KV
from replog.service.values.value_codecs import pack
from replog.testing import Sandbox
from tests.unit.recipes.sandboxes import finalize, unfinalized

from . import shop_v1, shop_v2


def release(class_name: str, *added: Any) -> Any:
    user = make_dataclass(class_name, [("name", str), ("note", str, ""), *added], frozen=True)

    class App(replog.Service):
        User = user
        users = KV[user]()
        teams = replog.Table[str, dict[str, list[user]]]()

        @replog.command
        def save_team(self, members: list[user]) -> None:
            self.teams["a"] = {"members": members}

        @replog.command
        def reset(self, name: str) -> None:
            self.users.put("u", user(name))

    return App


Old, New = release("User"), release("Member", ("is_banned", bool, False))
BANNED = New.User("ann", "a note", is_banned=True)


def test_an_older_client_cannot_reset_a_field_that_it_lacks() -> None:
    sandbox = Sandbox(New())
    sandbox.call(New.users.put, "u", BANNED)
    entry = sandbox.call(Old.users.entry, "u")
    with pytest.raises(replog.CommandFailed, match=r"Member\.is_banned"):
        sandbox.call(Old.users.put, "u", replace(entry.value, name="Ann"), expect=entry.revision)
    assert sandbox.call(New.users.get, "u") == BANNED


def test_the_field_is_found_deep_in_a_row() -> None:
    sandbox = Sandbox(New())
    sandbox.call(New.save_team, [New.User("bob"), BANNED])
    with pytest.raises(replog.CommandFailed, match="is_banned"):
        sandbox.call(Old.save_team, [Old.User("bob"), Old.User("ann")])


def test_the_reset_of_one_record_is_noticed_while_another_keeps_the_field() -> None:
    class Teams(New):
        @replog.command
        def replace_first(self, member: New.User) -> None:
            self.teams["a"] = {"members": [member, *self.teams["a"]["members"][1:]]}

    class OldTeams(Old):
        @replog.command
        def replace_first(self, member: Old.User) -> None: ...

    sandbox = Sandbox(Teams())
    sandbox.call(Teams.save_team, [BANNED, BANNED])
    with pytest.raises(replog.CommandFailed, match="is_banned"):
        sandbox.call(OldTeams.replace_first, Old.User("ann"))


@pytest.mark.parametrize(
    ("stored", "call"),
    [
        (BANNED, (New.users.put, "u", New.User("ann"))),
        (BANNED, (Old.users.put, "other", Old.User("bob"))),
        (BANNED, (Old.users.delete, "u")),
        (BANNED, (Old.reset, "ann")),
        (New.User("ann", "a note"), (Old.users.put, "u", Old.User("ann"))),
    ],
    ids=["a new client", "another row", "a deletion", "no record is sent", "a field that the client has"],
)
def test_other_writes_are_not_refused(stored: Any, call: tuple[Any, ...]) -> None:
    sandbox = Sandbox(New())
    sandbox.call(New.users.put, "u", stored)
    sandbox.call(*call)


def test_the_write_runs_as_in_the_earlier_release_where_that_is_involved() -> None:
    sandbox = unfinalized(New())
    sandbox.call(New.users.put, "u", BANNED)
    assert sandbox.call(Old.users.put, "u", Old.User("ann")) == 2
    finalize(sandbox)
    sandbox.call(New.users.put, "u", BANNED)
    sandbox.submit(pack(("users.put", {"key": "u", "value": {"name": "ann"}}, 1, 1)))  # its clients list no fields
    assert sandbox.call(New.users.get, "u") == New.User("ann")


def test_a_client_of_an_earlier_version_cannot_erase_what_down_leaves_out() -> None:
    old, new = shop_v1.Shop, shop_v2.Shop
    sandbox, frozen = Sandbox(new()), shop_v2.Account("ann", 1, is_frozen=True)
    for account in (frozen, shop_v2.Account("bob", 1)):
        sandbox.call(new.save, account)
    ann, bob = sandbox.call(old.find, ["ann", "bob"])
    with pytest.raises(replog.CommandFailed, match="version 1 of the service does not have"):
        sandbox.call(old.save, attrs.evolve(ann, balance=2))
    sandbox.call(old.save, attrs.evolve(bob, balance=2))
    assert sandbox.call(new.find, ["ann", "bob"]) == [frozen, shop_v2.Account("bob", 2)]
