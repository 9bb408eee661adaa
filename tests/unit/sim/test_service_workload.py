"""``ServiceWorkload`` uses the given values where they fit, and refuses those that it would never use."""

from random import Random
from typing import Any

import pytest

import replog
from replog.errors import ConfigError
from replog.recipes import Queue
from replog.service.calls.methods import decode_request
from replog.sim import ServiceWorkload


class Orders(replog.Service):
    mails = Queue[str]()
    _outbox = Queue[str]()

    @replog.command
    def order(self, id: str) -> None: ...

    @replog.command
    def refund(self, id: str) -> None: ...


def ids_by_method(values: dict[str, Any]) -> dict[str, set[object]]:
    workload, random = ServiceWorkload(Orders, values), Random(0)
    found: dict[str, set[object]] = {}
    for number in range(300):
        request = decode_request(workload.command(random, 0, number))
        found.setdefault(request.method, set()).add(request.arguments.get("id"))
    return found


def test_a_value_is_used_only_where_its_type_fits() -> None:
    found = ids_by_method({"id": ["o-1"]})
    assert found["order"] == {"o-1"}
    assert {type(value) for value in found["mails.ack"]} == {int}
    assert ids_by_method({"id": ["o-1", 77]})["mails.ack"] == {77}
    assert len(ids_by_method({"id": range(10**12)})["mails.ack"]) > 1


def test_a_key_with_a_method_overrides_a_bare_name() -> None:
    found = ids_by_method({"id": ["o-1"], "refund.id": ["r-1"], "mails.ack.id": [77]})
    assert (found["order"], found["refund"], found["mails.ack"]) == ({"o-1"}, {"r-1"}, {77})


def test_the_methods_of_parts_do_not_crowd_out_those_of_the_service() -> None:
    workload, random = ServiceWorkload(Orders), Random(0)
    methods = [decode_request(workload.command(random, 0, number)).method for number in range(1000)]
    assert 450 < methods.count("order") + methods.count("refund") < 650
    assert "mails.discard" in methods


def test_an_underscore_hides_the_methods_of_a_part() -> None:
    assert not [name for name in ids_by_method({}) if "outbox" in name]


@pytest.mark.parametrize(
    "values", [{"di": [1]}, {"odrer.id": ["a"]}, {"order.id": [1]}, {"id": ["a", b"b"]}, {"id": []}], ids=str
)
def test_values_that_would_never_be_used_are_refused(values: dict[str, Any]) -> None:
    with pytest.raises(ConfigError, match=next(iter(values))):
        ServiceWorkload(Orders, values)
