"""The change feed follower settles payments despite crashes, and event subscribers miss no event."""

import json
from contextlib import aclosing
from pathlib import Path

import pytest
import trio
import trio.testing

from shop_sm.commands import CancelLines, CancelOrder, OpenFeed, PayOrder, PlaceOrder, RegisterCustomer, Wanted
from shop_sm.order_status import Status
from shop_sm.web.app import event_lines
from shop_sm.web.services.change_feed_follower import Feed
from shop_sm.web.services.payments import TestProvider
from shop_sm.web.services.retrying_client import RetryingShop
from shop_sm.web.services.shop_version import expire_overdue

from .asgi_clients import Answer, ShopSite, open_site
from .test_pages import buy, order_of


@pytest.mark.slow
async def test_a_payment_is_captured_once_after_the_web_process_dies(
    site: ShopSite, autojump_clock: trio.testing.MockClock
) -> None:
    """The feed follower captures a payment once if the web process died between the payment and the capture.

    It also refunds a later partial cancellation, and then the remainder.
    """
    site.log.shop.do(OpenFeed())
    visit = site.visit()
    order = order_of(site, await buy(visit))
    site.log.shop.do(PayOrder(order.order, order.total_minor, "EUR", f"{order.order}~1"))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(site.feed.follow)
        await trio.sleep(1)
        assert site.payments() == {f"{order.order}~1"}
        site.log.shop.do(CancelLines(order.order, "part", [Wanted("sencha", 1)]))
        await trio.sleep(1)
        assert site.payments("refunded") == {f"{order.order}~1 part"}
        await visit.post(f"/orders/{order.order}/cancel")
        await trio.sleep(1)
        nursery.cancel_scope.cancel()
    assert site.payments("refunded") == {f"{order.order}~1 part", f"{order.order}~1 ~rest"}
    totals = site.log.shop.totals().currencies[0]
    assert totals.by_status[Status.REFUNDED] == 1
    assert totals.refund_due_minor == 0
    assert site.log.shop.violations() == []


@pytest.mark.slow
async def test_captures_that_time_out_do_not_delay_other_payments(
    site: ShopSite, autojump_clock: trio.testing.MockClock
) -> None:
    """Captures that keep timing out do not delay other payments, and complete when the provider recovers."""

    class Bank(TestProvider):
        is_silent = True

        async def capture(self, reference: str) -> None:
            if self.is_silent and reference.startswith("late"):
                await trio.sleep(30)
                raise TimeoutError
            await super().capture(reference)

    shop, bank = site.log.shop, Bank(site.ledger)
    shop.do(OpenFeed())
    shop.do(RegisterCustomer("ann", "Ann"))

    def sell(name: str) -> None:
        shop.do(PlaceOrder(name, "ann", [Wanted("sencha", 1)]))
        shop.do(PayOrder(name, 1_280, "EUR", f"{name}~1-500"))

    for number in range(40):
        sell(f"late-{number}")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(Feed(RetryingShop(site.log), bank).follow)
        await trio.sleep(20)
        sell("late-40")
        sell("good")
        await trio.sleep(1)
        assert site.payments() == {"good~1-500"}
        bank.is_silent = False
        await trio.sleep(200)
        nursery.cancel_scope.cancel()
    assert len(site.payments()) == 42


@pytest.mark.slow
async def test_a_hung_provider_call_does_not_block_other_payments(
    site: ShopSite, autojump_clock: trio.testing.MockClock
) -> None:
    """A provider call that hangs forever, such as on a socket, does not stop the retries of other payments."""

    class Bank(TestProvider):
        is_away = True

        async def capture(self, reference: str) -> None:
            if reference.startswith("hangs"):
                await trio.sleep_forever()
            if self.is_away:
                raise OSError("the bank is away")
            await super().capture(reference)

    shop, bank = site.log.shop, Bank(site.ledger)
    shop.do(OpenFeed())
    shop.do(RegisterCustomer("ann", "Ann"))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(Feed(RetryingShop(site.log), bank).follow)
        for name in ("hangs", "good"):
            shop.do(PlaceOrder(name, "ann", [Wanted("sencha", 1)]))
            shop.do(PayOrder(name, 1_280, "EUR", f"{name}~1-500"))
            await trio.sleep(10)
        bank.is_away = False
        await trio.sleep(200)
        nursery.cancel_scope.cancel()
    assert site.payments() == {"good~1-500"}


@pytest.mark.slow
async def test_a_new_feed_follower_resumes_from_the_last_settled_event(
    site: ShopSite, tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    """A new feed follower resumes from the last settled event, which the log records, however far behind that is."""
    shop = site.log.shop
    shop.do(OpenFeed())

    def sell(number: int) -> None:
        shop.do(PlaceOrder(f"o-{number}", "ann", [Wanted("sencha", 1)]))
        shop.do(PayOrder(f"o-{number}", 1_280, "EUR", f"o-{number}~1-500"))

    async def follow(feed: Feed) -> None:
        with trio.move_on_after(2):
            await feed.follow()

    shop.do(RegisterCustomer("ann", "Ann"))
    sell(1)
    await follow(site.feed)
    assert site.payments() == {"o-1~1-500"}
    for number in range(2, 50):
        sell(number)
    later = TestProvider(tmp_path / "later")
    await follow(Feed(RetryingShop(site.log), later))
    taken = [json.loads(line)["reference"] for line in (tmp_path / "later").read_text().splitlines()]
    assert sorted(taken) == sorted(f"o-{number}~1-500" for number in range(2, 50))
    assert shop.violations() == []


@pytest.mark.parametrize("is_running", [False, True])
async def test_payments_are_settled_after_their_events_leave_the_feed(
    site: ShopSite, monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock, is_running: bool
) -> None:
    """Payments are settled even if later commands pushed their events out of the feed before anyone read them.

    One order needs a capture, and a cancelled one needs a release. A new follower finds both, and so does an existing
    one that was not reading in the meantime.
    """
    for module in ("model.context", "handlers.queries"):
        monkeypatch.setattr(f"shop_sm.{module}.EVENTS_KEPT", 3)
    shop = site.log.shop
    shop.do(OpenFeed())
    shop.do(RegisterCustomer("ann", "Ann"))

    async def follow() -> None:
        with trio.move_on_after(2):
            await (site.feed if is_running else Feed(RetryingShop(site.log), TestProvider(site.ledger))).follow()

    await follow()
    for name in ("o-1", "o-2"):
        shop.do(PlaceOrder(name, "ann", [Wanted("sencha", 1)]))
        shop.do(PayOrder(name, 1_280, "EUR", f"{name}~1-500"))
    shop.do(CancelOrder("o-2"))
    for number in range(5):
        shop.do(RegisterCustomer(f"c-{number}", f"Import {number}"))
    await follow()
    assert (site.payments(), site.payments("released")) == ({"o-1~1-500"}, {"o-2~1-500"})
    assert shop.totals().currencies[0].refund_due_minor == 0


async def test_the_feed_follower_starts_over_when_event_numbers_restart(
    site: ShopSite, autojump_clock: trio.testing.MockClock
) -> None:
    """If the shop is recreated and its event numbers restart, a running follower settles its first orders too."""
    shop = site.log.shop
    shop.do(OpenFeed())
    shop.do(RegisterCustomer("ann", "Ann"))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(site.feed.follow)
        await trio.sleep(1)
        site.feed.last = 1_000  # the position in the previous shop's feed
        shop.do(PlaceOrder("o-1", "ann", [Wanted("sencha", 1)]))
        shop.do(PayOrder("o-1", 1_280, "EUR", "o-1~1"))
        await trio.sleep(1)
        nursery.cancel_scope.cancel()
    assert site.payments() == {"o-1~1"}


@pytest.mark.slow
async def test_expire_overdue_releases_unpaid_stock_in_an_idle_shop(tmp_path: Path) -> None:
    """In version 1, ``expire_overdue`` releases the stock of unpaid orders even if no other command arrives."""
    site = await open_site(tmp_path, version=1)
    ann = await site.customer()
    await ann.send("POST", "/api/orders", json={"lines": [{"sku": "kyusu", "quantity": 3}]})
    assert "Sold out" in (await site.visit().get("/products/kyusu")).words
    site.log.shop.now_ms += 3_600_000
    await expire_overdue(RetryingShop(site.log))
    assert "Only 3 left" in (await site.visit().get("/products/kyusu")).words


async def test_one_expire_overdue_call_expires_all_overdue_orders(tmp_path: Path) -> None:
    """One call of ``expire_overdue`` expires all overdue orders, even more than one command can expire."""
    site = await open_site(tmp_path, version=1)
    shop = site.log.shop
    shop.do(RegisterCustomer("ann", "Ann"))
    before = shop.stock("sencha")
    for number in range(120):
        shop.do(PlaceOrder(f"o-{number}", "ann", [Wanted("sencha", 1)]))
    shop.now_ms += 3_600_000
    await expire_overdue(RetryingShop(site.log))
    assert shop.stock("sencha") == before


async def test_the_event_stream_resumes_after_a_given_event(
    site: ShopSite, autojump_clock: trio.testing.MockClock
) -> None:
    """The server-sent event stream resumes after a given event, in order, and sends keep-alive comments when idle."""
    site.log.shop.do(OpenFeed())
    ann = await site.customer()
    order = {"lines": [{"sku": "sencha", "quantity": 1}]}
    where = (await ann.send("POST", "/api/orders", json=order)).location
    await ann.send("POST", f"{where}/cancellation", json={})

    async def may_listen() -> bool:
        return True

    async with aclosing(event_lines(site.feed, 1, may_listen)) as lines:
        told = [await anext(lines) for _ in range(3)]
    assert told[0].startswith(b"id: 2\nevent: order.placed\n")
    assert told[1].startswith(b"id: 3\nevent: order.cancelled\n")
    assert told[2] == b": nothing new\n\n"


async def test_logging_out_everywhere_closes_an_open_event_stream(
    site: ShopSite, monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock
) -> None:
    """Logging out everywhere closes an open event stream, so a stolen token receives no later event."""
    monkeypatch.setattr("shop_sm.web.services.authentication.EPOCH_KNOWN_S", 0.0)
    shop = site.log.shop
    shop.do(OpenFeed())
    merchant = await site.merchant()
    answers: list[Answer] = []

    async def listen() -> None:
        answers.append(await merchant.get("/events"))

    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(listen)
            await trio.sleep(1)
            shop.do(RegisterCustomer("bob", "Bob"))
            await trio.sleep(20)
            await merchant.send("DELETE", "/api/sessions")
            shop.do(RegisterCustomer("zoe", "Zoe"))
    assert ("bob" in answers[0].text, "zoe" in answers[0].text) == (True, False)


async def test_only_merchants_can_read_events(site: ShopSite) -> None:
    """Only merchants can read events, because events reveal every customer's orders."""
    ann = await site.customer()
    assert (await ann.get("/events")).status == 401
    assert (await ann.get("/api/events")).status == 403
