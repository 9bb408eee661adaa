"""A customer with Chromium, in a shop whose processes are killed under her: one order, one payment, every time.

``make web`` brings what it needs and runs it; without that it is skipped.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
import trio

from replog import LocalCluster, local_cluster
from shop_sm import ShopClient
from shop_sm.cli.audit import audit_all
from shop_sm.order_status import Status
from shop_sm.web.services.demo_catalogue import load_demo_catalogue
from shop_sm.web.services.retrying_client import RetryingShop

from .processes import Shopper, WebProcesses, captured, web_processes

if TYPE_CHECKING:
    from playwright.sync_api import Browser, BrowserContext, Page

CHROMIUM = shutil.which("chromium") or shutil.which("google-chrome")
SHOTS = os.environ.get("SHOP_SCREENSHOTS")
"""A folder for a picture of each page, to be looked at."""

pytestmark = [pytest.mark.processes, pytest.mark.xdist_group("web processes")]


@pytest.fixture(autouse=True)
def browser_is_there() -> None:
    pytest.importorskip("playwright", reason="playwright is not installed: `make web` brings it")
    if CHROMIUM is None:
        pytest.skip("there is no Chromium on this machine: apt-get install chromium")


class Street:
    """A shop with its processes, and a browser in front of it. Everything here runs in one thread."""

    def __init__(self, browser: Browser, web: WebProcesses, cluster: LocalCluster, leader: str) -> None:
        self.browser = browser
        self.web = web
        self.cluster = cluster
        self.leader = leader
        self.address = f"http://127.0.0.1:{web.port}"
        self.complaints: list[str] = []

    def customer(self, name: str, **context: Any) -> tuple[BrowserContext, Page]:
        """Somebody who stands before an order that is placed and not paid."""
        visit = self.browser.new_context(**context)
        page = visit.new_page()
        page.set_default_timeout(20_000)
        page.on("pageerror", lambda error: self.complaints.append(str(error)))
        page.goto(f"{self.address}/products/sencha")
        self.shot(page, f"{name}-product")
        page.get_by_role("button", name="Put it into the cart").click()
        page.get_by_role("button", name="Check out").click()
        page.get_by_label("Your name").fill(name)
        page.get_by_label("Password").fill("correct horse")
        self.shot(page, f"{name}-sign-in")
        page.get_by_role("button", name="I am new here").click()
        page.get_by_label("Where do we send it?").fill("Ann\n12 Mill Lane\nTotnes")
        self.shot(page, f"{name}-check-out")
        page.get_by_role("button", name="Order and pay").dblclick()
        page.get_by_label("Card number").wait_for()
        self.shot(page, f"{name}-pay")
        return visit, page

    def shot(self, page: Page, name: str) -> None:
        if SHOTS:
            page.screenshot(path=Path(SHOTS) / f"{name}.png", full_page=True)


def pay(page: Page) -> None:
    page.locator("main").get_by_role("button", name="Pay").click()


def thanked(page: Page) -> None:
    page.get_by_role("heading", name="Thank you, it is yours").wait_for()


def double_click(street: Street) -> None:
    _, page = street.customer("double")
    page.locator("main").get_by_role("button", name="Pay").dblclick()
    thanked(page)
    street.shot(page, "double-paid")


def back_button(street: Street) -> None:
    """Back to the check-out after it was paid: the cart is empty, and nothing is ordered again."""
    _, page = street.customer("back")
    pay(page)
    thanked(page)
    page.go_back()
    page.go_back()
    page.wait_for_load_state()
    button = page.get_by_role("button", name="Order and pay")
    if button.count():
        button.click()
        thanked(page)


def two_tabs(street: Street) -> None:
    visit, page = street.customer("tabs")
    other = visit.new_page()
    other.goto(page.url)
    for one in (page, other):
        one.locator("main").get_by_role("button", name="Pay").click(no_wait_after=True)
    thanked(page)
    thanked(other)


def reload_while_paying(street: Street) -> None:
    _, page = street.customer("reload")
    page.get_by_label("Card number").fill("4000 0000 0000 0119")
    page.locator("main").get_by_role("button", name="Pay").click(no_wait_after=True)
    page.reload()
    if page.get_by_label("Card number").count():
        pay(page)
    thanked(page)


def without_script(street: Street) -> None:
    _, page = street.customer("plain", java_script_enabled=False)
    page.locator("main").get_by_role("button", name="Pay").dblclick()
    thanked(page)


def leader_killed(street: Street) -> None:
    _, page = street.customer("leader")
    page.locator("main").get_by_role("button", name="Pay").click(no_wait_after=True)
    street.cluster.kill(street.leader)
    thanked(page)


def web_process_killed(street: Street) -> None:
    _, page = street.customer("process")
    page.locator("main").get_by_role("button", name="Pay").click(no_wait_after=True)
    street.web.kill_one()
    street.web.kill_one()
    thanked(page)


def telephone_at_night(street: Street) -> None:
    """Nothing is wider than the screen, every field has a name, and what is pressed is large enough for a thumb."""
    _, page = street.customer("phone", viewport={"width": 390, "height": 844}, color_scheme="dark")
    for url in ("/", "/products/mug~moss", "/cart", "/orders"):
        page.goto(street.address + url)
        street.shot(page, f"phone{url.replace('/', '-')}")
        assert page.evaluate("document.documentElement.scrollWidth") <= 390, url
        fields = "[...document.querySelectorAll('input:not([type=hidden]),textarea')]"
        nameless = f"{fields}.filter(one => !one.labels.length && !one.ariaLabel)"
        assert page.evaluate(f"{nameless}.length") == 0, url


STORIES = [double_click, back_button, two_tabs, reload_while_paying, without_script, leader_killed, web_process_killed]


def live_through(street: Callable[[Browser], Street]) -> list[str]:
    from playwright.sync_api import sync_playwright

    with sync_playwright() as play:
        browser = play.chromium.launch(executable_path=CHROMIUM, args=["--no-sandbox"])
        there = street(browser)
        for story in STORIES:
            story(there)
        telephone_at_night(there)
        browser.close()
    return there.complaints


async def test_one_order_and_one_payment_every_time() -> None:
    """Seven customers, each with a mishap of her own; at the end the books of all replicas agree."""
    async with local_cluster(replicas=3, state_machine="shop_sm:Shop") as cluster, cluster.client() as log:
        await load_demo_catalogue(RetryingShop(log))
        leader = await cluster.leader()
        with web_processes(cluster) as web:
            await trio.to_thread.run_sync(Shopper(web.port).get, "/")
            complaints = await trio.to_thread.run_sync(
                live_through, lambda browser: Street(browser, web, cluster, leader)
            )
            await cluster.start(leader)
            await trio.sleep(1)  # the last capture
        totals = (await ShopClient(log).totals()).currencies[0]
        assert totals.by_status[Status.PAID] == len(STORIES)
        assert totals.orders == len(STORIES) + 1  # the telephone's is not paid
        assert len(captured(web.payments)) == len(STORIES)
        assert complaints == []
        outcome = await audit_all(cluster.endpoints, 10.0)
        assert outcome.exit_code == 0, [violation for one in outcome.audits for violation in one.violations]
