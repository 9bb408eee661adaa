"""A caller that writes JSON cannot reset a field by leaving it out, and can otherwise leave out what it likes."""

import json
from typing import Any

import attrs
import pytest

import replog
from replog.gateway.problems import Problem
from replog.recipes import KV
from replog.service.values.value_codecs import pack, unpack
from replog.testing import Sandbox
from tests.unit.service.cluster_versions import unfinalized

from .test_calls import Cluster


@attrs.frozen
class Address:
    street: str
    note: str = ""


@attrs.frozen
class User:
    email: str
    is_blocked: bool = False
    note: str = ""
    home: Address | None = None
    saves: int = 0


class App(replog.Service):
    users = replog.Table[str, User]()
    teams = replog.Table[str, list[User]]()
    mixed = replog.Table[str, User | Address]()
    cache = KV[User]()

    @replog.command
    def fill(self, user: User) -> None:
        self.users["ann"] = self.mixed["ann"] = user
        self.teams["ann"] = [user]
        self.cache.put("ann", user)

    @replog.command
    def save(self, user: User, is_blocked: bool = False) -> None:
        self.users["ann"] = user

    @replog.command
    def save_changed(self, user: User) -> None:
        self.users["ann"] = attrs.evolve(user, email=user.email.upper(), saves=self.users["ann"].saves + 1)

    @replog.command
    def save_all(self, users: dict[str, User]) -> None:
        self.users.update(users)

    @replog.command
    def save_mixed(self, user: User) -> None:
        self.mixed["ann"] = user

    @replog.command
    def save_team(self, users: list[User]) -> None:
        self.teams["ann"] = users

    @replog.command
    def vouch(self, user: User) -> None:
        self.users["bob"] = user
        self.users["ann"] = attrs.evolve(self.users["ann"], is_blocked=False, note="", home=None)


ANN = User("ann@a.test", is_blocked=True, note="late", home=Address("High St", "ring twice"))
WHOLE = {"email": "new@a.test", "is_blocked": False, "note": "", "home": None}
BARE = {"email": "new@a.test"}


def without(field: str) -> dict[str, Any]:
    return {name: value for name, value in WHOLE.items() if name != field}


def state_of(sandbox: Sandbox) -> list[dict[Any, Any]]:
    return [sandbox.rows(table) for table in (App.users, App.teams, App.mixed, App.cache._entries)]


@pytest.mark.parametrize(
    ("method", "arguments", "field"),
    [
        ("save", {"user": without("is_blocked"), "is_blocked": True}, "User.is_blocked"),
        ("save", {"user": WHOLE | {"home": {"street": "Low St"}}}, "Address.note"),
        ("save", {"user": without("note") | {"home": {"street": "Low St", "note": ""}}}, "User.note"),
        ("save_changed", {"user": BARE}, "User.is_blocked"),
        ("save_all", {"users": {"bob": BARE, "ann": BARE}}, "User.is_blocked"),
        ("save_mixed", {"user": BARE}, "User.is_blocked"),
        ("cache.put", {"key": "ann", "value": BARE}, "User.is_blocked"),
        ("save", {"user": WHOLE}, ""),
        ("save_all", {"users": {"bob": BARE}}, ""),
        ("save_all", {"users": {"bob": BARE, "ann": WHOLE}}, ""),
        ("save_team", {"users": []}, ""),
        ("save_team", {"users": [BARE]}, ""),
        ("vouch", {"user": BARE}, ""),
    ],
)
def test_only_a_row_that_the_argument_replaces_is_checked(method: str, arguments: dict[str, Any], field: str) -> None:
    cluster = Cluster(App())
    cluster.sandbox.call(App.fill, ANN)
    before = state_of(cluster.sandbox)
    answer = cluster.call(method, **arguments)
    assert (isinstance(answer, Problem), state_of(cluster.sandbox) == before) == (bool(field), bool(field)), answer
    if field:
        assert (answer.status, field in answer.detail) == (409, True)
        assert answer.document()["type"] == "urn:replog:problem:omitted-field"


def test_a_repeat_with_the_field_may_keep_its_idempotency_key() -> None:
    cluster = Cluster(App())
    cluster.sandbox.call(App.fill, ANN)
    assert cluster.call("save", "k", user=BARE).status == 409
    assert cluster.call("save", "k", user=WHOLE) is None


@pytest.mark.parametrize("parameter", ["user", "user:"])
@pytest.mark.parametrize(
    ("cluster_version", "user", "is_refused"), [(16, BARE, True), (16, WHOLE, False), (15, BARE, False)]
)
def test_the_command_line_is_checked_from_cluster_version_16(
    parameter: str, cluster_version: int, user: dict[str, Any], is_refused: bool
) -> None:
    sandbox = unfinalized(App(), cluster_version)
    sandbox.call(App.fill, ANN)
    _, request = unpack(
        sandbox.query(pack(["?encode", {"method": "save", "arguments": {parameter: json.dumps(user)}}]))
    )
    if is_refused:
        with pytest.raises(replog.CommandFailed, match=r"User\.is_blocked"):
            sandbox.submit(request)
    else:
        sandbox.submit(request)
    assert sandbox.rows(App.users)["ann"].is_blocked == is_refused
