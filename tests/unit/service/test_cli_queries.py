"""The conversions between the text of ``replog call`` and typed values."""

from __future__ import annotations

import json
from datetime import date, datetime, timedelta
from decimal import Decimal
from typing import Any, Literal
from uuid import UUID

import pytest

import replog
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
