"""The pages' script in Chromium, behind a proxy that fails and across a SIGTERM of the web process."""

import http.client
import threading
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
import trio
from starlette.requests import Request

from replog import local_cluster
from replog.errors import Unavailable
from shop_sm import ShopClient
from shop_sm.order_status import Status
from shop_sm.web.pages.request_handling import error_page
from shop_sm.web.problems import failed
from shop_sm.web.services.demo_catalogue import load_demo_catalogue
from shop_sm.web.services.retrying_client import RetryingShop

from .processes import Shopper, captured, web_processes
from .test_browser import BrowserShop, browser_is_there, pay, run_scenarios, wait_for_confirmation

__all__ = ["browser_is_there"]

pytestmark = [pytest.mark.processes, pytest.mark.timeout(900), pytest.mark.web]

Reply = tuple[int, list[tuple[str, str]], bytes]
Fault = Callable[[Callable[[], Reply]], Reply]
BAD_GATEWAY: Reply = 502, [("content-type", "text/html")], b"<main id=main>Bad Gateway</main>"
TIMEOUT_BY_HAND = """() => {
    AbortSignal.timeout = (ms) => {
        const timer = new AbortController();
        window.expire = () => (timer.abort(), ms);
        return timer.signal;
    };
}"""


class Proxy(ThreadingHTTPServer):
    """A reverse proxy. Each of ``faults`` answers one form or page, and gets a function that forwards the request."""

    def __init__(self, upstream: int) -> None:
        super().__init__(("127.0.0.1", 0), Forwarder)
        self.upstream = upstream
        self.faults: list[Fault] = []
        self.requests: list[str] = []


class Forwarder(BaseHTTPRequestHandler):
    server: Proxy

    def do_POST(self) -> None:
        sent = self.rfile.read(int(self.headers.get("content-length", 0)))

        def forward() -> Reply:
            link = http.client.HTTPConnection("127.0.0.1", self.server.upstream, timeout=60)
            with suppress(OSError), closing(link):
                link.request(self.command, self.path, sent, dict(self.headers))
                reply = link.getresponse()
                return reply.status, reply.getheaders(), reply.read()
            return BAD_GATEWAY

        self.server.requests.append(f"{self.command} {self.path}")
        is_spared = self.command == "GET" and ("." in self.path or "x-requested-with" in self.headers)
        status, headers, body = forward() if is_spared or not self.server.faults else self.server.faults.pop(0)(forward)
        with suppress(OSError):
            self.send_response_only(status)
            for header in headers:
                self.send_header(*header)
            self.end_headers()
            self.wfile.write(body)

    def do_GET(self) -> None:
        self.do_POST()


def each_page_loads_once(shop: BrowserShop, proxy: Proxy) -> None:
    _, page = shop.customer("once")
    assert proxy.requests.count("GET /cart") == 1
    assert "Logged in as once" in page.locator("footer").inner_text()
    assert page.get_by_text("Cart updated").count() == 0
    page.go_back()
    page.get_by_role("link", name="Pay or cancel it").click()
    pay(page)
    wait_for_confirmation(page)


def failures_are_retried(shop: BrowserShop, proxy: Proxy) -> None:
    _, page = shop.customer("retried")
    proxy.faults += [
        lambda _: BAD_GATEWAY,
        lambda _: (500, [], b"Internal Server Error"),  # uvicorn's answer to a request that outlasts its shutdown
        lambda forward: forward() and BAD_GATEWAY,
        lambda forward: forward(),
        lambda _: BAD_GATEWAY,  # the page after the redirect
        lambda forward: (*forward()[:2], b"<!doctype"),
    ]
    pay(page)
    wait_for_confirmation(page)
    assert proxy.faults == []
    assert sum(one.endswith("/pay") for one in proxy.requests) == 4


def the_page_survives_a_lasting_failure(shop: BrowserShop, proxy: Proxy) -> None:
    _, page = shop.customer("lasting")
    page.evaluate("() => { let now = 0; Date.now = () => now += 60000; }")
    for status in (502, 429, 200):
        proxy.faults.append(lambda _, status=status: (status, *BAD_GATEWAY[1:]))
        pay(page)
        page.locator("[data-sent]").wait_for(state="detached")
        assert "try again" in page.get_by_role("alert").inner_text()
    pay(page)
    wait_for_confirmation(page)
    proxy.faults.append(lambda _: (303, [("location", "/static/leaf.svg")], b""))  # not one of the shop's pages
    page.get_by_role("button", name="Log out").click()
    page.wait_for_url("**/leaf.svg")


def a_503_after_a_lost_reply_is_not_shown(shop: BrowserShop, proxy: Proxy) -> None:
    _, page = shop.customer("unknown")
    page.evaluate("() => { let now = 0; Date.now = () => now += 60000; }")
    not_done = b'<script src="/static/shop.js"></script><main id="main"><h1>Nothing was done</h1></main>'
    for reply in (BAD_GATEWAY, (503, [], not_done)):
        proxy.faults.append(lambda _, reply=reply: reply)
        pay(page)
        page.locator("[data-sent]").wait_for(state="detached")
        assert "may or may not" in page.locator("main").inner_text()
    pay(page)
    wait_for_confirmation(page)


def an_outage_is_named_while_the_form_is_retried(shop: BrowserShop, proxy: Proxy) -> None:
    def after_the_check(forward: Callable[[], Reply]) -> Reply:
        is_checked.wait(600)
        return forward()

    _, page = shop.customer("outage")
    is_checked = threading.Event()
    request = Request({"type": "http", "method": "POST", "raw_path": b"/cart", "headers": []})
    outage = error_page(failed(Unavailable("no leader")), request)
    proxy.faults += [lambda _: (503, [], bytes(outage.body)), after_the_check]
    pay(page)
    try:
        page.locator(".waiting", has_text="database is not answering").wait_for()
        shop.shot(page, "outage")
    finally:
        is_checked.set()
    wait_for_confirmation(page)


def the_web_process_stops_before_the_next_page(shop: BrowserShop, proxy: Proxy) -> None:
    def restart(forward: Callable[[], Reply]) -> Reply:
        reply = forward()
        shop.web.running[0].terminate()
        shop.web.running[0].wait(60)
        shop.web.running.append(shop.web.start())
        return reply

    _, page = shop.customer("restart")
    # A start on a busy machine can outlast the script's patience.
    page.evaluate("() => { Date.now = () => 0; AbortSignal.timeout = () => new AbortController().signal; }")
    proxy.faults.append(restart)
    pay(page)
    wait_for_confirmation(page)


def a_reply_that_never_comes_ends_with_a_link_to_the_order(shop: BrowserShop, proxy: Proxy) -> None:
    released = threading.Event()

    def swallow(forward: Callable[[], Reply], *, is_applied: bool) -> Reply:
        if is_applied:
            forward()
        page_may_give_up.set()
        released.wait(600)
        return BAD_GATEWAY

    _, page = shop.customer("silent")
    page.get_by_role("link", name="Cancel order").click()
    page.get_by_role("button", name="Cancel order").click()
    page.get_by_role("heading", name="Order cancelled").wait_for()
    page.goto(f"{shop.address}/products/sencha")
    page.get_by_role("button", name="Add to cart").click()
    page.get_by_role("button", name="Check out").click()
    try:
        for is_applied, heading in ((False, "Checkout"), (True, "Payment")):
            page.get_by_role("heading", name="Checkout").wait_for()
            page_may_give_up = threading.Event()
            proxy.faults.append(partial(swallow, is_applied=is_applied))
            page.evaluate(TIMEOUT_BY_HAND)
            page.get_by_role("button", name="Continue to payment").click()
            assert page_may_give_up.wait(60)
            assert page.evaluate("window.expire()") == 30_000
            link = page.get_by_role("alert").get_by_role("link", name="View order")
            link.wait_for()
            assert page.locator("[aria-busy]").count() == 0
            shop.shot(page, "silent-checkout")
            with page.expect_navigation():
                link.click()
            assert page.get_by_role("heading", level=1).inner_text() == heading
    finally:
        released.set()
    pay(page)
    wait_for_confirmation(page)


STORIES = [
    a_reply_that_never_comes_ends_with_a_link_to_the_order,
    each_page_loads_once,
    failures_are_retried,
    the_page_survives_a_lasting_failure,
    a_503_after_a_lost_reply_is_not_shown,
    an_outage_is_named_while_the_form_is_retried,
    the_web_process_stops_before_the_next_page,
]


def behind_a_proxy(shop: BrowserShop) -> None:
    Shopper(shop.web.port).get("/")
    with Proxy(shop.web.port) as proxy:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        shop.address = f"http://127.0.0.1:{proxy.server_port}"
        try:
            for story in STORIES:
                proxy.requests.clear()
                story(shop, proxy)
        finally:
            proxy.shutdown()


async def test_each_purchase_behind_a_failing_proxy_is_paid_once() -> None:
    async with local_cluster(replicas=1, state_machine="shop_sm:Shop") as cluster, cluster.client() as log:
        await load_demo_catalogue(RetryingShop(log))
        with web_processes(cluster, 1) as web:
            complaints = await trio.to_thread.run_sync(
                run_scenarios, lambda browser: BrowserShop(browser, web, cluster, ""), [behind_a_proxy]
            )
        totals = (await ShopClient(log).totals()).currencies[0]
        assert totals.orders - totals.by_status[Status.CANCELLED] == len(STORIES)
        assert totals.by_status[Status.PAID] == len(captured(web.payments)) == len(STORIES)
        assert complaints == []
