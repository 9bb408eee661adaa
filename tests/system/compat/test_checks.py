"""The compatibility suite detects the faults that it looks for."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from replog.operations.backup.disaster_recovery import OpenSlot
from tests.repository.test_layers import PUBLIC as PUBLIC_LAYERS

from .datasets import Expected, check_state
from .documented_items import documented, words_of_user_docs
from .fixtures import FOLDER, interface_path
from .interface import Interface, breaking_changes, json_keys
from .programs.describe import describe_function
from .recorded_interface import PUBLIC
from .releases import PREVIOUS, MissingRelease, extract


def function(value: Callable[..., object]) -> Interface:
    return {"f": describe_function(value)}


@pytest.mark.parametrize(
    ("new", "is_breaking"),
    [
        (lambda a, b=1, *, c=2: 0, False),
        (lambda a=0, b=1, c=2, d=3, **more: 0, False),
        (lambda renamed, b=1, *, c=2: 0, True),
        (lambda b, a=1, *, c=2: 0, True),
        (lambda a, inserted=0, b=1, *, c=2: 0, True),
        (lambda a, /, b=1, *, c=2: 0, True),
        (lambda a, *, b=1, c=2: 0, True),
        (lambda a, b, *, c=2: 0, True),
        (lambda a, b=1, *, c=2, d: 0, True),
        (lambda a, b=1: 0, True),
    ],
)
def test_a_signature_may_only_accept_more(new: Callable[..., object], is_breaking: bool) -> None:
    assert bool(breaking_changes(function(lambda a, b=1, *, c=2: 0), function(new))) == is_breaking


@pytest.mark.parametrize(
    ("less", "more"),
    [
        ({}, {"flag": {}}),
        ({"error": {"bases": ["Exception"]}}, {"error": {"bases": ["Refused", "Exception"]}}),
        ({"flag": {"choices": ["a"]}}, {"flag": {"choices": ["a", "b"]}}),
        ({"command": {"required": [["--amount"]]}}, {"command": {"required": []}}),
        (json_keys("x", {"slots": [{"key": 1}]}), json_keys("x", {"slots": [{"key": 1}, {"nonce": 1}]})),
    ],
)
def test_narrowing_an_interface_is_breaking_and_extending_it_is_not(less: Interface, more: Interface) -> None:
    assert not breaking_changes(less, more)
    assert len(breaking_changes(more, less)) == 1


def test_a_json_key_keeps_its_type() -> None:
    assert not breaking_changes(json_keys("x", {"a": 1, "b": None}), json_keys("x", {"a": 1.5, "b": "text"}))
    assert breaking_changes(json_keys("x", {"a": 1}), json_keys("x", {"a": "1"}))


@pytest.mark.parametrize(
    "fault",
    [
        {"entry/a": None},
        {"entry/b": None, "count": "1", "last/2": None, "last/1": "a"},
        {"entry/b": "2:bb3:bb", "count": "3", "last/2": None, "last/3": "b"},
        {"entry/x": "3:xx", "count": "3", "last/2": None, "last/3": "x"},
        {"last/1": "a"},
    ],
    ids=["key lost", "command lost", "command doubled", "command invented", "deletion lost"],
)
def test_wrong_data_is_detected(fault: dict[str, Any]) -> None:
    expected = Expected({"count": "1", "entry/a": "1:aa", "last/1": "a"}, sent=["b", "c"], acknowledged={"b": 2})
    state = {"count": "2", "entry/a": "1:aa", "entry/b": "2:bb", "last/2": "b"}
    check_state("ledger", state, expected)
    with pytest.raises(AssertionError):
        check_state("ledger", {key: value for key, value in (state | fault).items() if value is not None}, expected)


def test_only_the_names_and_flags_of_the_user_docs_are_promised(tmp_path: Path) -> None:
    (tmp_path / "docs/internals").mkdir(parents=True)
    (tmp_path / "README.md").write_text("Iterate over a `replog.Page`, or run `replog run --dry-run` to fill a cache.")
    (tmp_path / "docs/internals/design.md").write_text("`replog.Page.cache` and `--minutes`")
    shown = {"name replog.Page", "name replog.Page.__iter__", "flag replog run --dry-run", "json `replog run` .slot"}
    hidden = {"name replog.Page.cache", "flag replog run --minutes", "flag replog run --dry"}
    interface: Interface = {item: {} for item in shown | hidden}
    assert documented(interface, words_of_user_docs(tmp_path)).keys() == shown


def test_only_the_previous_release_has_a_recorded_interface() -> None:
    assert list(FOLDER.glob("*/interface.json.xz")) == [interface_path(PREVIOUS.commit)]


def test_every_public_module_is_compared() -> None:
    assert set(PUBLIC) >= PUBLIC_LAYERS


def test_an_open_slot_of_a_recovery_plan_keeps_its_json_keys() -> None:
    """``make compat`` cannot compare them, because a cluster that stops has an open slot only by chance."""
    assert {"slot", "held_by", "value_bytes", "time_ms"} <= {*OpenSlot.__struct_encode_fields__}


def test_a_missing_commit_is_explained(tmp_path: Path) -> None:
    with pytest.raises(MissingRelease, match="git fetch --unshallow"):
        extract("1" * 40, tmp_path)
