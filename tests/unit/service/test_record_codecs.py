"""The generated codecs of records give the same bytes, values and errors as those of earlier releases."""

from __future__ import annotations

import dataclasses
import sys
import traceback
from collections.abc import Callable, Sequence
from types import SimpleNamespace
from typing import Any

import attrs
import msgspec
import pytest

from replog.service.context import Frame, has_cluster_version, running
from replog.service.values import annotations
from replog.service.values.annotations import Resolver
from replog.service.values.record_codecs import Field, Record
from replog.service.values.value_codecs import ANY, Mismatch, pack, unpack
from tests.call_counts import without_garbage_collection

from .random_records import outcomes


class ReleasedRecord(Record):
    """The rules by which ``46631f8c`` converts a record, and the default sets of cluster version 11, as plain loops."""

    def _generate(self, fields: Sequence[Field]) -> None:
        self._sorted = fields

    def unstructure(self, value: Any) -> Any:
        if type(value) is not self.classes[0]:
            raise Mismatch(self.name, value)
        plain = {}
        for field in self._sorted:
            try:
                plain[field.name] = field.shape.unstructure(getattr(value, field.name))
            except Mismatch as error:
                raise error.within(f".{field.name}") from None
        if self._checked_fields:
            self._check_constructor(value)
        for field in self.fields:
            if (
                field.default
                and plain[field.name] == unpack(field.default)
                and pack(plain[field.name]) == field.default
            ):
                del plain[field.name]
        return plain

    def structure(self, plain: Any) -> Any:
        if type(plain) is not dict:
            raise Mismatch(self.name, plain)
        if missing := self._required - plain.keys():
            raise TypeError(f"the data for {self.name} lacks the required field {min(missing)}")
        if self._allowed is not None and (unknown := plain.keys() - self._allowed):
            raise TypeError(f"{self.name} has no field {min(map(str, unknown))}")
        arguments = {}
        for field in sorted(self._sorted, key=lambda field: field.is_required):
            has_sets = any(one is ANY or {set, frozenset} & set(one.classes) for one in field.shape.walk())
            if field.name in plain:
                arguments[field.alias] = field.shape.structure(plain[field.name])
            elif field.is_default_mutable or (has_sets and has_cluster_version(11)):
                arguments[field.alias] = field.shape.structure(unpack(field.default))
        return self.classes[0](**arguments)


@pytest.mark.slow
@pytest.mark.parametrize("cluster_version", [10, 11])
def test_random_records_are_converted_as_in_earlier_releases(
    cluster_version: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    token = running.set(Frame(None, SimpleNamespace(versions=SimpleNamespace(cluster=cluster_version)), 1, None))
    try:
        for seed in range(1000 * cluster_version, 1000 * cluster_version + 150):
            with monkeypatch.context() as patch:
                patch.setattr(annotations, "Record", ReleasedRecord)
                expected = list(outcomes(seed))
            assert list(outcomes(seed)) == expected, seed
    finally:
        running.reset(token)


def round_trip(value: Any) -> Any:
    shape = Resolver(globals()).shape(type(value), "value")
    return shape.structure(unpack(pack(shape.unstructure(value))))


@pytest.mark.parametrize(
    "name", ["attrs", "converter", "cl", "typevar_map", "self", "getattr", "KeyError", "_debug__", "_", "größe"]
)
def test_a_field_may_have_any_identifier_as_its_name(name: str) -> None:
    cls = dataclasses.make_dataclass("Row", [(name, dict[str, str]), ("other", int, 0)], frozen=True)
    assert round_trip(cls({"a": "b"})) == cls({"a": "b"})


@pytest.mark.parametrize("name", ["class", "two words", "'\"\\\n{0}", "ﬁ", "__debug__", "x) or exit("])
@pytest.mark.parametrize("default", [msgspec.NODEFAULT, 0])
def test_a_field_name_is_never_taken_for_code(name: str, default: Any) -> None:
    class Row:
        def __init__(self, **fields: int) -> None:
            vars(self).update(fields)

    shape = Record(Row, Row, is_frozen=True)
    shape.name = name
    packed = None if default is msgspec.NODEFAULT else pack(default)
    shape.define([Field(name, name, Resolver({}).shape(int, ""), not packed, packed)], is_strict=True, checked=())
    assert shape.unstructure(Row(**{name: 1})) == vars(shape.structure({name: 1})) == {name: 1}


def test_a_written_constructor_gets_its_arguments_by_name_and_supplies_its_own_defaults() -> None:
    @dataclasses.dataclass(init=False)
    class Span:
        first: int
        last: int
        step: int = 1

        def __init__(self, last: int, first: int, step: int | None = None) -> None:
            self.first, self.last, self.step = first, last, 1 if step is None else step

    assert round_trip(Span(first=1, last=2)) == Span(first=1, last=2)


def test_a_traceback_names_the_record_and_shows_the_generated_line() -> None:
    @attrs.frozen
    class Order:
        count: int

    with pytest.raises(Mismatch) as raised:
        Resolver({}).shape(Order, "value").structure({"count": "1"})
    frame = traceback.extract_tb(raised.tb)[1]
    assert "Order" in frame.filename
    assert "_count" in frame.line


@attrs.frozen
class Link:
    next: Link | None


@without_garbage_collection()
def _deepest_stack(convert: Callable[[Any], Any], value: Any) -> int:
    depths = []
    sys.setprofile(lambda frame, *_: depths.append(len(list(traceback.walk_stack(frame)))))
    try:
        convert(value)
    finally:
        sys.setprofile(None)
    return max(depths)


def test_each_level_of_a_recursive_record_takes_three_frames() -> None:
    """Otherwise a deeply nested value would raise ``RecursionError`` on only some replicas during an upgrade."""
    shape, short, long = Resolver(globals()).shape(Link, "value"), Link(None), Link(Link(None))
    assert _deepest_stack(shape.unstructure, long) - _deepest_stack(shape.unstructure, short) == 3
    short, long = shape.unstructure(short), shape.unstructure(long)
    assert _deepest_stack(shape.structure, long) - _deepest_stack(shape.structure, short) == 3


@without_garbage_collection()
def test_a_wrong_value_deep_in_a_recursive_record_is_found_in_one_pass() -> None:
    shape, value, calls = Resolver(globals()).shape(Link, "value"), "wrong", []
    for _ in range(12):
        value = Link(value)
    sys.setprofile(lambda _frame, event, _: event == "call" and calls.append(1))
    try:
        with pytest.raises(Mismatch) as raised:
            shape.unstructure(value)
    finally:
        sys.setprofile(None)
    assert raised.value.path == ".next" * 12
    assert len(calls) < 200
