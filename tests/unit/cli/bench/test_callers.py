"""The calls of ``replog bench``, on a ``Sandbox``."""

from dataclasses import dataclass
from datetime import date, timedelta
from decimal import Decimal
from typing import Annotated, Any
from uuid import UUID

import msgspec
import pydantic
import pytest

import replog
from replog.cli.bench.callers import Sender, codec_caller, payload_caller, typed_caller
from replog.cli.bench.template import Template
from replog.cli.inputs.service_calls import parse_arguments
from replog.testing import Sandbox
from shop_sm import Shop, ShopClient
from tests.ports import reserved_ports
from tests.unit.cli.conftest import Replog


@dataclass
class Line:
    sku: str
    quantity: int
    day: date = date(2030, 1, 1)


@dataclass
class Ticket:
    number: int
    page: int | None = None

    def __post_init__(self) -> None:
        if self.page is None:
            self.page = self.number // 18


class Anything(replog.Service):
    @replog.command
    def take(
        self,
        text: str = "",
        number: int = 0,
        share: float = 0.0,
        data: bytes = b"",
        id: UUID | None = None,
        price: Decimal | None = None,
        lines: list[Line] | None = None,
        counts: dict[str, int] | None = None,
        members: set[int] | None = None,
        day: date | None = None,
        wait: timedelta | None = None,
        small: Annotated[int, msgspec.Meta(le=18)] = 0,
        ticket: Ticket | None = None,
    ) -> None:
        pass

    @replog.command
    def refuse(self) -> None:
        raise replog.Rejected

    @replog.command
    def validated(self, number: Annotated[int, pydantic.AfterValidator(lambda number: min(number, 18))]) -> None:
        pass


class RecordingClient:
    def __init__(self, machine: replog.StateMachine) -> None:
        self.sandbox = Sandbox(machine)
        self.submitted: list[bytes] = []
        self.queries = 0

    async def submit(self, payload: bytes, **_options: object) -> replog.Receipt:
        self.submitted.append(payload)
        return self.sandbox.submit(payload)

    async def query(self, request: bytes, **_options: object) -> bytes:
        self.queries += 1
        return self.sandbox.query(request)


class RecordingTemplate(Template):
    def fill(self, *arguments: Any) -> str:
        self.last = super().fill(*arguments)
        return self.last


def sender(client: Any) -> Sender:
    return Sender(client, "linearizable", 1.0)


def templates(words: str) -> dict[str, RecordingTemplate]:
    return {name: RecordingTemplate(text, run=7) for name, text in parse_arguments(words.split()).items()}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "is_local"),
    [
        ("", True),
        ("text={n} number={random:-5:70000} share={n} wait=1h", True),
        ('text:="a{n}" data=k{n} id={uuid} price={n}.50', True),
        ('lines=[{"sku":"s{n}","quantity":{random:1:3},"day":"2031-02-03"},{"sku":"b","quantity":1}]', True),
        ('counts={"a":{n}}', True),
        ('counts={"k{n}":1}', True),
        ("small=3 text={n}", True),
        ('counts={"{n}":1,"zz":2}', False),
        ('ticket={"number":{n}}', False),
        ("members=[{n},8]", False),
        ("wait={n}h day=2030-01-{random:10:28}", False),
    ],
)
async def test_each_typed_request_equals_the_nodes_encoding(words: str, is_local: bool) -> None:
    client, arguments = RecordingClient(Anything()), templates(words)
    call = await typed_caller(sender(client), "take", arguments)
    assert not client.submitted
    client.queries = 0
    for _ in range(20):
        await call()
        given = {"method": "take", "arguments": {name: one.last for name, one in arguments.items()}}
        encoded = client.sandbox.query(msgspec.msgpack.encode(("?encode", given)))
        assert client.submitted.pop() == msgspec.msgpack.decode(encoded)[1]
    assert client.queries == (0 if is_local else 20)


async def test_no_value_bypasses_a_pydantic_validator() -> None:
    client = RecordingClient(Anything())
    call = await typed_caller(sender(client), "validated", templates("number={n}"))
    for _ in range(20):
        await call()
    assert [msgspec.msgpack.decode(one)[1]["number"] for one in client.submitted[-4:]] == [17, 18, 18, 18]


@pytest.mark.parametrize("words", ["small={n}", "small:={n}"])
async def test_no_value_bypasses_a_constraint(words: str) -> None:
    client = RecordingClient(Anything())
    call = await typed_caller(sender(client), "take", templates(words))
    for _ in range(18):
        await call()
    with pytest.raises(replog.ConfigError):
        await call()
    assert len(client.submitted) == 18


async def test_a_typed_rejection_is_named() -> None:
    call = await typed_caller(sender(RecordingClient(Anything())), "refuse", {})
    assert (await call())[1] == "Rejected"


async def test_a_bound_that_does_not_fit_is_refused_before_the_first_call() -> None:
    with pytest.raises(replog.ConfigError):
        await typed_caller(sender(RecordingClient(Anything())), "take", templates("day={random:1000:10000}-01-01"))


async def test_the_shops_codec_places_orders_and_names_refusals() -> None:
    client = RecordingClient(Shop())
    shop = ShopClient(client)
    await shop.put_product("tea", "Tea", 250, "USD")
    await shop.adjust_stock("tea", 4, "delivery")
    await shop.register_customer("ann", "Ann")
    arguments = templates('order={run}-{n} customer=ann lines=[["tea",2]]')
    call = codec_caller(sender(client), "shop_sm.calls", "PlaceOrder", arguments)
    assert [(await call())[1] for _ in range(3)] == ["", "", "OutOfStock"]
    assert (await shop.orders_by_id(["7-1", "7-2", "7-3"])).keys() == {"7-1", "7-2"}
    assert await codec_caller(sender(client), "shop_sm.calls", "StockQuery", templates("sku=tea"))() == (0, "")


@pytest.mark.parametrize(
    ("text", "is_hex", "payload"),
    [
        ('{"a":{n},"b":{"c":{n}}} {} {{n}} {random:5:5}', False, b'{"a":1,"b":{"c":1}} {} {n} 5'),
        ("ff{n}{random:-1:-1}", True, b"\xff\0\0\0\0\0\0\0\1" + b"\xff" * 8),
    ],
)
async def test_a_payload_is_sent_with_its_placeholders_filled(text: str, is_hex: bool, payload: bytes) -> None:
    client = RecordingClient(Shop())
    await payload_caller(sender(client), Template(text, run=7, is_hex=is_hex), is_command=True, is_hex=is_hex)()
    assert client.submitted == [payload]


@pytest.mark.slow
@pytest.mark.parametrize(
    "words",
    [
        "",
        "put --submit a",
        "--submit a --query b",
        "--submit {count}",
        "--submit {random:9:1}",
        "--submit a --callers 0",
        "--submit a --stale",
        "--submit xy --hex",
        "--codec json put",
        "--codec shop_sm.calls Order",
        "--codec shop_sm.calls PlaceOrder order=a",
        "--codec shop_sm.calls PlaceOrder order=a customer=b lines=tea",
    ],
)
def test_an_invalid_call_is_a_usage_error(replog: Replog, words: str) -> None:
    (port,) = reserved_ports(1)
    assert replog("bench", *words.split(), "--endpoints", f"127.0.0.1:{port}").code == 2
