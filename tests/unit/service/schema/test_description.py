"""The description of a service that a node stores beside its state."""

from __future__ import annotations

import functools
import operator
from typing import Any, NamedTuple

import attrs
import msgspec
import pytest

import replog
from replog.service.schema import description
from replog.service.schema.facts import type_at
from replog.service.schema.rejection_finder import rejection_classes
from replog.testing import Sandbox
from tests.unit.service import flags
from tests.unit.service.test_versions import WithDown


class FactOfRelease02(NamedTuple):
    text: str
    required_by: str = ""
    is_addition: bool = False


def test_release_0_2_reads_the_tables_and_this_release_reads_what_it_stores() -> None:
    described = description.describe(WithDown._replog_layout)
    stored = description.encode(described)
    assert description.decode(stored) == described
    read = msgspec.json.decode(stored, type=dict[int, dict[str, dict[str, FactOfRelease02]]])
    assert read[1] == {
        "accounts": {"key": ("int", "", False), "row": ("int", "", False), "the row version": ("1", "", False)}
    }
    earlier = description.decode(msgspec.json.encode({version: read[version] for version in (1, 2)}))
    assert (earlier.service, earlier.at(3).methods) == ("", {})
    assert earlier.at(3).tables["accounts"].keys() == described.at(2).tables["accounts"].keys()


def syntax_tree_service(class_count: int, leaf: type = int) -> Any:
    """Return a service whose command takes and returns records that all contain each other."""
    names = [f"Node{number}" for number in range(class_count)]
    classes: dict[str, Any] = {name: type(name, (), {}) for name in names}
    node = functools.reduce(operator.or_, classes.values())
    for name, cls in classes.items():
        cls.__annotations__ = {"left": node, "right": node} | ({"value": leaf} if name == names[-1] else {})
        attrs.frozen(cls, slots=False)

    def simplify(self: Any, tree: Any) -> Any: ...

    simplify.__annotations__ = {"tree": node, "return": node}
    return type(replog.Service)("Trees", (replog.Service,), {"simplify": replog.command(simplify)})


@pytest.mark.slow
def test_the_description_of_records_that_contain_each_other_stays_small_and_shows_a_change() -> None:
    def facts(class_count: int, leaf: type) -> Any:
        return description.methods_at(syntax_tree_service(class_count, leaf)._replog_layout, 1)["simplify"]

    assert len(facts(5, int)) < 200
    assert description.serves(facts(12, int), facts(12, int))
    assert not description.serves(facts(12, str), facts(12, int))
    arguments = type_at(facts(12, int), "arguments")
    assert ".value" in arguments.parts[".tree"].parts["(Node11)"].parts
    Sandbox(syntax_tree_service(12)()).restart(syntax_tree_service(12)())


class Base(replog.Rejected):
    pass


class InHelper(Base):
    pass


class InProperty(replog.Rejected):
    pass


class Unused(replog.Rejected):
    pass


@attrs.frozen
class InPart(replog.Rejected):
    limit: int


def helper() -> Any:
    return [InHelper() for _ in range(1)]


class Limits(replog.Part):
    @replog.command
    def use(self) -> None:
        raise InPart(1)


class Raising(replog.Service):
    limits = Limits()

    @property
    def guarded(self) -> None:
        raise InProperty

    @replog.command
    def run(self) -> None:
        raise helper()[0] or flags.Conflict


def test_rejections_are_found_through_helpers_modules_and_parts() -> None:
    assert rejection_classes(Raising._replog_layout).keys() == {"Base", "InHelper", "InProperty", "InPart", "Conflict"}
