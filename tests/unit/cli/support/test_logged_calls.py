"""The calls and repairs that ``replog log tail`` finds in a slot, and how it gets their arguments from a node."""

from datetime import timedelta
from typing import Any

import msgspec

from replog.apply.idempotency_table import encode_keyed
from replog.apply.repairs import RowImport, RowRepair, TimerRepair
from replog.apply.submission_format import Commands, Repairs
from replog.cli.views.logged_calls import ASKED_BYTES_MAX, ArgumentConverter, calls_in
from replog.service.calls.method_lookup import method_of
from replog.service.values import keys
from replog.service.values.value_codecs import pack
from replog.testing import Sandbox
from tests.unit.service.flags import Flags

from .test_entry_view import batch, commands

SET = method_of(Flags.set).encode_call(("a", "b"), {"ttl": timedelta(minutes=1)})


def test_calls_keyed_calls_and_repairs_are_found_in_order() -> None:
    row = RowRepair("flags", b"flags/" + keys.encode(("a", 7)), None, "etag", 1, "ticket 5")
    rows = RowImport("flags", [(row.key, b"", "absent")] * 2, 1)
    repairs = commands(*map(msgspec.msgpack.encode, (row, rows, TimerRepair(b"name", "1-ab"))), b"malformed")
    as_repairs = Repairs(*msgspec.structs.astuple(msgspec.msgpack.decode(repairs, type=Commands)))
    calls = commands(b"plain", encode_keyed(pack(("expire", {"name": "a"})), "k", ""))
    assert list(map(str, calls_in(batch(calls, b"malformed", msgspec.msgpack.encode(as_repairs))))) == [
        'expire name="a" (idempotency key "k")',
        'table delete table="flags" key=["a", 7] reason="ticket 5"',
        'table import table="flags" rows=2',
        'timer cancel id="1-ab"',
    ]


class Node:
    """Answers a client's queries from a sandbox, and counts them."""

    def __init__(self, sandbox: Sandbox[Any]) -> None:
        self.sandbox, self.queries = sandbox, 0

    async def query(self, request: bytes, **_: object) -> bytes:
        self.queries += 1
        return self.sandbox.query(request)


async def test_a_call_that_the_node_cannot_convert_keeps_its_plain_data() -> None:
    large = pack(("expire", {"name": "x" * ASKED_BYTES_MAX}))
    calls = list(calls_in(batch(commands(pack(("removed", {"id": b"\xff"})), large, SET))))
    node: Any = Node(Sandbox(Flags()))
    await ArgumentConverter(node, 1.0).convert(calls)
    assert [call.is_typed for call in calls] == [False, False, True]
    assert (str(calls[0]), calls[2].arguments["ttl"]) == ('removed id="0xff"', 60)


async def test_a_cluster_that_does_not_know_the_query_is_asked_once() -> None:
    class Earlier(Flags):
        def query(self, view: Any, request: bytes) -> bytes:
            raise KeyError("method")

    node: Any = Node(Sandbox(Earlier()))
    converter, calls = ArgumentConverter(node, 1.0), list(calls_in(batch(commands(SET))))
    await converter.convert(calls)
    await converter.convert(calls)
    assert (node.queries, calls[0].is_typed) == (1, False)
