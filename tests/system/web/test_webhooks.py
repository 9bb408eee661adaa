"""Events reach another program in order, at least once, and can be checked; what can't be delivered is kept."""

from __future__ import annotations

import base64
import hmac
import json
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread

import pytest
import trio.testing

from replog.errors import ConfigError
from shop_sm.commands import AdjustStock, OpenFeed
from shop_sm.web.server import listening
from shop_sm.web.services.payments import TestProvider
from shop_sm.web.services.retrying_client import RetryingShop
from shop_sm.web.services.webhook_sender import WebhookSender, post, signing_key

from .visiting import Town

SECRET = b"s" * 32


async def test_each_event_is_delivered_and_the_hopeless_kept(
    town: Town, tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    """A receiver that fails now and then gets all of them; one event that it never takes holds up no other."""
    town.log.shop.do(OpenFeed())
    for number in range(1, 6):
        town.log.shop.do(AdjustStock("sencha", number, f"d-{number}"))
    got: list[int] = []
    calls = 0

    def receive(url: str, body: bytes, headers: dict[str, str]) -> str:
        nonlocal calls
        calls += 1
        signed = f"{headers['webhook-id']}.{headers['webhook-timestamp']}.".encode() + body
        assert headers["webhook-signature"] == "v1," + base64.b64encode(hmac.digest(SECRET, signed, "sha256")).decode()
        number = json.loads(body)["number"]
        if number == 3 or calls % 3 == 0:
            return "503"
        got.append(number)
        return ""

    courier = WebhookSender(RetryingShop(town.log), "http://other.test", SECRET, tmp_path / "state", 4, send=receive)
    courier.dead_letters.write_text('{"problem": "50')  # the disk was full once
    assert await courier.deliver_some() == 5
    assert got == [1, 2, 4, 5]
    _, dead = courier.dead_letters.read_text().splitlines()
    assert json.loads(dead)["event"]["number"] == 3
    town.log.shop.do(AdjustStock("sencha", 1, "d-6"))
    again = WebhookSender(RetryingShop(town.log), "http://other.test", SECRET, tmp_path / "state", send=receive)
    assert await again.deliver_some() == 1
    assert got[-1] == 6


async def test_another_shops_events_do_not_follow(
    town: Town, tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    """A shop that was begun anew or restored counts again: fewer events than were delivered, or others, are told before
    one is sent or left out. A person says where to go on."""
    got: list[str] = []

    def receive(url: str, body: bytes, headers: dict[str, str]) -> str:
        got.append(json.loads(body)["data"]["subject"])
        return ""

    state = tmp_path / "state"
    courier = WebhookSender(RetryingShop(town.log), "http://other.test", SECRET, state, send=receive)
    town.log.shop.do(OpenFeed())
    town.log.shop.do(AdjustStock("sencha", 1, "d-1"))
    assert await courier.deliver_some() == 1
    assert await courier.deliver_some() == 0
    number, mark = state.read_text().split()
    for text in (f"{int(number) + 1} {mark}", str(int(number) + 1), f"{number} {'0' * 16}"):
        state.write_text(text)
        with pytest.raises(ConfigError, match="restored or recreated"):
            await courier.deliver_forever()
        assert len(got) == 1
    state.write_text("0")
    assert await courier.deliver_some() == 1


@contextmanager
def receiver(answer: bytes) -> Iterator[tuple[str, list[str]]]:
    """A program that answers every request so; its URL, and the methods that came."""
    methods: list[str] = []

    class Receiver(BaseHTTPRequestHandler):
        def parse_request(self) -> bool:
            methods.append(self.raw_requestline.split()[0].decode())
            self.wfile.write(answer)
            self.close_connection = True
            return False

    with HTTPServer(("127.0.0.1", 0), Receiver) as server:
        Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/", methods
        finally:
            server.shutdown()


@pytest.mark.parametrize(
    ("answer", "problem"),
    [
        (b"HTTP/1.1 204 No Content\r\n\r\n", ""),
        (b"HTTP/1.1 301 Moved\r\nLocation: /new\r\n\r\n", "HTTP Error 301: Moved; send to /new"),
        (b"HTTP/1.1 500 Oh\r\n\r\n", "HTTP Error 500: Oh"),
        (b"220 mail.other.test ready\r\n", "220 mail.other.test ready"),
    ],
)
def test_only_who_takes_an_event_has_got_it(answer: bytes, problem: str) -> None:
    """Not who leads on elsewhere, where a GET without the event would arrive, nor who speaks no HTTP."""
    with receiver(answer) as (url, methods):
        assert post(url, b"{}", {}).strip() == problem
        assert methods == ["POST"]


def test_a_url_that_is_none_is_a_problem_like_others() -> None:
    """The events wait in the dead letters, and the command goes on."""
    assert post("http://other.test:port/", b"{}", {})
    assert post("http://[::1/", b"{}", {})


def test_a_secret_is_what_the_receivers_library_takes_it_for() -> None:
    """``whsec_`` and base64; without that it is the text itself."""
    assert signing_key("whsec_" + base64.b64encode(SECRET).decode()) == SECRET
    assert signing_key(SECRET.decode()) == SECRET
    with pytest.raises(ConfigError, match="base64"):
        signing_key("whsec_***")


async def test_a_courier_says_what_it_can_not_remember(town: Town, tmp_path: Path) -> None:
    """Before anything is sent."""
    state = tmp_path / "state"
    state.write_text("yesterday")
    with pytest.raises(ConfigError, match="must hold an event number, not 'yesterday'"):
        WebhookSender(RetryingShop(town.log), "http://other.test", SECRET, state).begin()
    with pytest.raises(ConfigError, match="is not a regular file"):
        WebhookSender(RetryingShop(town.log), "http://other.test", SECRET, Path("/dev/null")).begin()
    with pytest.raises(OSError, match="No such file"):
        WebhookSender(RetryingShop(town.log), "http://other.test", SECRET, tmp_path / "nowhere" / "state").begin()


async def test_events_that_were_forgotten_meanwhile_are_told(
    town: Town, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The courier was away for longer than the shop remembers."""
    for module in ("model.context", "handlers.queries"):
        monkeypatch.setattr(f"shop_sm.{module}.EVENTS_KEPT", 3)
    town.log.shop.do(OpenFeed())
    for number in range(1, 9):
        town.log.shop.do(AdjustStock("sencha", number, f"d-{number}"))
    (tmp_path / "state").write_text("2")
    courier = WebhookSender(
        RetryingShop(town.log), "http://other.test", SECRET, tmp_path / "state", send=lambda url, body, headers: ""
    )
    assert await courier.deliver_some() == 3
    assert json.loads(courier.dead_letters.read_text())["problem"] == "events 3 to 5 are no longer retained"
    assert courier.done_through()[0] == 8


@pytest.mark.parametrize("is_new_to_the_shop", [False, True])
async def test_what_a_courier_missed_before_its_first_delivery_is_told(
    town: Town, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_new_to_the_shop: bool
) -> None:
    """It had begun with a new shop and was stopped; one that meets the shop only now has missed nothing."""
    for module in ("model.context", "handlers.queries"):
        monkeypatch.setattr(f"shop_sm.{module}.EVENTS_KEPT", 3)
    town.log.shop.do(OpenFeed())
    got: list[str] = []

    def receive(url: str, body: bytes, headers: dict[str, str]) -> str:
        got.append(headers["webhook-id"])
        return ""

    courier = WebhookSender(RetryingShop(town.log), "http://other.test", SECRET, tmp_path / "state", send=receive)
    courier.begin()
    if not is_new_to_the_shop:
        assert await courier.deliver_some() == 0
    for number in range(1, 9):
        town.log.shop.do(AdjustStock("sencha", number, f"d-{number}"))
    courier.begin()
    assert await courier.deliver_some() == 3
    assert got == ["event-6", "event-7", "event-8"]
    told = courier.dead_letters.read_text() if courier.dead_letters.exists() else ""
    assert ("events 1 to 5 are no longer retained" in told) is not is_new_to_the_shop


def test_a_web_process_says_at_its_start_what_it_lacks(tmp_path: Path) -> None:
    """A ledger that is a folder, and a host that is empty, as a variable that nobody has set."""
    with pytest.raises(IsADirectoryError):
        TestProvider(tmp_path)
    with pytest.raises(ConfigError, match="--host is empty"):
        listening("", 0)
