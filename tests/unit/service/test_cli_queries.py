"""The conversions between the text of ``replog call`` and typed values."""

from __future__ import annotations

import json
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Literal
from uuid import UUID

import pytest

import replog
from replog.recipes import Queue
from replog.service.values.value_codecs import pack, unpack
from replog.testing import Sandbox

from .flags import Flags
from .test_value_codecs import Color, Line, Point


def echo(hint: Any, texts: dict[str, str], method: str = "echo") -> Any:
    """Return the JSON result of a query that returns its argument, or the message that refuses the call."""

    def function(self: object, value: Any) -> Any:
        return value

    function.__annotations__ = {"value": hint, "return": hint}
    sandbox = Sandbox(type(replog.Service)("Echo", (replog.Service,), {"echo": replog.query(function)})())
    encoded = unpack(sandbox.query(pack(["?encode", {"method": method, "arguments": texts}])))
    if isinstance(encoded, str):
        return {"refused": encoded}
    return json.loads(sandbox.query(pack(["?query", {"method": method, "request": encoded[1]}])))["result"]


@pytest.mark.parametrize(
    ("hint", "text", "shown"),
    [
        (str, "true", "true"),
        (str | None, "null", "null"),
        (int | None, "null", None),
        (int | None, "None", None),
        (Point | Line, '{"$type": "Point", "x": 1}', {"x": 1, "y": 0}),
        (int | str, "5", 5),
        (int | str, "five", "five"),
        (bool, "false", False),
        (float, "2", 2.0),
        (Decimal, "0.10", "0.10"),
        (bytes, "123", "123"),
        (bytes, "0xff00", "0xff00"),
        (UUID, "0" * 31 + "1", "00000000-0000-0000-0000-000000000001"),
        (date, "2030-01-02", "2030-01-02"),
        (datetime, "2030-01-02T03:04Z", "2030-01-02T03:04:00+00:00"),
        (timedelta, "500ms", 0.5),
        (timedelta, "90", 90),
        (timedelta, "PT1H", 3600),
        (Color, "GREEN", "g"),
        (Color, "1", 1),
        (Literal["1", "b"], "1", "1"),
        (Line, '{"sku": "a", "tags": ["z", "y"]}', {"sku": "a", "_count": 1, "tags": ["y", "z"]}),
        (dict[int, tuple[Point, date]], '{"1": [{"x": 2}, "2030-01-02"]}', {"1": [{"x": 2, "y": 0}, "2030-01-02"]}),
        (Any, '{"a": [1.5]}', {"a": [1.5]}),
        (Any, "on", "on"),
    ],
)
def test_argument_text_is_parsed_by_type_and_shown_as_json(hint: Any, text: str, shown: object) -> None:
    assert echo(hint, {"value": text}) == shown


@pytest.mark.parametrize(
    ("hint", "texts", "method", "message"),
    [
        (int, {"value": "1.5"}, "echo", "value must be int, not 1.5"),
        (Decimal, {"value": "much"}, "echo", "value must be Decimal"),
        (timedelta, {"value": "1e99"}, "echo", "value must be timedelta"),
        (Point, {"value": '{"x": 1, "z": 2}'}, "echo", 'value has no field "z"'),
        (list[Point], {"value": '[{"x": 1}, {"x": "a"}]'}, "echo", 'value[1].x must be int, not "a"'),
        (Point | Line, {"value": '{"x": "a"}'}, "echo", "Point.x must be int"),
        (Point, {"value": '{"x": 1'}, "echo", "value is not valid JSON"),
        (Any, {"value": "[" * 10**5}, "echo", "nested too deeply"),
        (str | None, {"value:": "text"}, "echo", "value is not valid JSON"),
        (int, {}, "echo", "echo needs value=..."),
        (int, {"valeu": "1"}, "echo", "no parameter valeu"),
        (int, {}, "ecoh", "has no method ecoh; did you mean echo?"),
        (int, {}, "zzz", "has no method zzz; it has echo"),
    ],
)
def test_invalid_text_is_refused(hint: Any, texts: dict[str, str], method: str, message: str) -> None:
    assert message in echo(hint, texts, method)["refused"]


def test_an_unknown_method_is_refused_with_one_entry_for_each_part() -> None:
    class App(replog.Service):
        mails = Queue[str]()

        @replog.command
        def pay(self) -> None: ...

    refusal = unpack(Sandbox(App()).query(pack(["?encode", {"method": "zzz", "arguments": {}}])))
    assert refusal.endswith("it has pay, mails.*")


def test_exact_form_passes_none_for_a_string() -> None:
    assert echo(str | None, {"value:": "null"}) is None
    assert echo(str | None, {"value:": '"null"'}) == "null"


def test_stored_rows_become_json() -> None:
    sandbox = Sandbox(Flags())
    sandbox.call(Flags.set, "dark", "on")
    assert json.loads(sandbox.query(pack(["?tables", {}]))) == ["flags"]
    ((key, row),) = sandbox._store.scan(b"flags/", None)
    reply = sandbox.query(pack(["?rows", {"table": "flags", "changes": [[key, row], [key, None]]}]))
    assert json.loads(reply) == [["dark", {"value": "on", "revision": 1}], ["dark", None]]


@pytest.mark.parametrize(
    ("hint", "text", "advice"),
    [
        (Any, '{"rate": 5,}', "NAME:="),
        (Any, " ['a']", "NAME:="),
        (Any, '"open', "NAME:="),
        (Any, "\ufeff{}", "NAME:="),
        (Any, "// limits\n{}", "NAME:="),
        (list[str] | str, "[a, b]", "NAME:="),
        (Any, "True", "write true"),
        (Any, "None", "write null"),
        (bool, "False", "write false"),
        (bool, "yes", "true or false"),
        (int, "1.000", "all its digits"),
        (int | None, "1.23457E+17", "all its digits"),
        (list[int], "[1.000]", "all its digits"),
        (Color, "1.000", "must be Color"),
        (time, "09.30", "09:30"),
        (time, "10.30", "09:30"),
        (time, "09:30.5", "09:30"),
        (time, "09:30+00:00:00.5", "09:30"),
        (datetime, "2030-01-02T09:30-000000,000001", "2030-01-31T09:30"),
        (datetime, "2030-01-02 09,30", "2030-01-31T09:30"),
        (datetime, "2030-01-02-05:00", "2030-01-31T09:30"),
        (timedelta, "1h30m", "write 90m"),
        (dict[str, int], '{"a": 1, "a": 2}', "twice"),
        (Any, '[{"a": 1, "a": 2}]', "twice"),
        (dict[Decimal, int], '{"1": 1, "1.0": 2}', "twice"),
    ],
)
def test_text_that_could_be_misread_is_refused_with_the_right_spelling(hint: Any, text: str, advice: str) -> None:
    assert advice in echo(hint, {"value": text})["refused"]


@pytest.mark.parametrize(
    ("hint", "text", "shown"),
    [
        (str, "[draft", "[draft"),
        (int | str, "[draft", "[draft"),
        (str, "True", "True"),
        (float, "1.000", 1.0),
        (time, "0930", "09:30:00"),
        (time, "09:30:00.5+02", "09:30:00.500000+02:00"),
        (datetime, "2030-01-02", "2030-01-02T00:00:00"),
        (datetime, "2030-01-02 09:30 +0100", "2030-01-02T09:30:00+01:00"),
    ],
)
def test_similar_text_with_one_meaning_is_accepted(hint: Any, text: str, shown: object) -> None:
    assert echo(hint, {"value": text}) == shown


def test_a_result_in_the_exact_form_can_be_passed_again() -> None:
    class Numbers(replog.Service):
        @replog.query
        def echo(self, value: Any) -> Any:
            return value

    sandbox, text = Sandbox(Numbers()), json.dumps([{"$type": "Decimal", "value": "1.50"}])
    _, request = unpack(sandbox.query(pack(["?encode", {"method": "echo", "arguments": {"value:": text}}])))
    given = {"method": "echo", "request": request, "reply": sandbox.query(request)}
    for name in ("?exact.query", "?exact.render"):
        assert json.loads(sandbox.query(pack([name, given]))) == {"result": json.loads(text)}
    assert json.loads(sandbox.query(pack(["?query", given]))) == {"result": ["1.50"]}
