"""The shop in Chromium: purchases that survive killed processes, and every page on a desktop and on a phone.

``make web`` installs what these tests need. Without it they are skipped.
"""

import os
import re
import shutil
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
import trio

from replog import LocalCluster, local_cluster
from shop_sm import ShopClient
from shop_sm.cli.audit import audit_all
from shop_sm.commands import ImportedLine, ImportOrder, ImportProduct, PutProduct, SignUp
from shop_sm.order_status import Status
from shop_sm.web.services.demo_catalogue import load_demo_catalogue
from shop_sm.web.services.retrying_client import RetryingShop

from .asgi_clients import PASSWORD, QUICK
from .processes import Shopper, WebProcesses, captured, web_processes

if TYPE_CHECKING:
    from playwright.sync_api import Browser, BrowserContext, Page

CHROMIUM = next(filter(None, map(shutil.which, ("chromium", "chromium-browser", "google-chrome"))), None)
SHOTS = os.environ.get("SHOP_SCREENSHOTS")
"""If set, the directory in which to save a screenshot of each page for manual review."""
FORGET_CLICKS = "addEventListener('pointerdown', () => sessionStorage.removeItem('click'), {capture: true})"
"""A test clicks faster than a person. This script keeps two of its clicks from counting as a double click."""

pytestmark = [pytest.mark.processes, pytest.mark.timeout(900)]


@pytest.fixture(autouse=True)
def browser_is_there() -> None:
    pytest.importorskip("playwright", reason="playwright is not installed: `make web` installs it")
    if CHROMIUM is None:
        pytest.skip("there is no Chromium on this machine: apt-get install chromium")


class BrowserShop:
    """A running shop and a browser that visits it. All methods run in one thread."""

    def __init__(self, browser: Browser, web: WebProcesses, cluster: LocalCluster, leader: str) -> None:
        self.browser = browser
        self.web = web
        self.cluster = cluster
        self.leader = leader
        self.address = f"http://127.0.0.1:{web.port}"
        self.complaints: list[str] = []

    def customer(self, name: str, **context: Any) -> tuple[BrowserContext, Page]:
        """Sign up a new customer and place an order. Return the browser context and the payment page."""
        visit = self.browser.new_context(**context)
        page = visit.new_page()
        page.set_default_timeout(60_000)
        visit.add_init_script(FORGET_CLICKS)
        page.on("pageerror", lambda error: self.complaints.append(str(error)))
        page.goto(f"{self.address}/products/sencha")
        self.shot(page, f"{name}-product")
        page.get_by_role("button", name="Add to cart").click()
        page.get_by_role("button", name="Check out").click()
        page.get_by_label("Email or username").fill(name)
        page.get_by_label("Password").fill("correct horse")
        self.shot(page, f"{name}-sign-in")
        page.get_by_role("button", name="Create account").click()
        page.get_by_label("Shipping address").fill("Ann\n12 Mill Lane\nTotnes")
        self.shot(page, f"{name}-check-out")
        page.get_by_role("button", name="Continue to payment").click()
        page.get_by_label("Card number").wait_for()
        self.shot(page, f"{name}-pay")
        return visit, page

    def shot(self, page: Page, name: str) -> None:
        if SHOTS:
            page.screenshot(path=Path(SHOTS) / f"{name.replace(LONG_WORD, '')}.png", full_page=True)


def pay(page: Page) -> None:
    page.locator("main").get_by_role("button", name="Pay").click()


def wait_for_confirmation(page: Page) -> None:
    page.get_by_role("heading", name="Thank you for your order").wait_for()


def double_click(browser_shop: BrowserShop) -> None:
    _, page = browser_shop.customer("double")
    page.locator("main").get_by_role("button", name="Pay").dblclick()
    wait_for_confirmation(page)
    browser_shop.shot(page, "double-paid")


def back_button(browser_shop: BrowserShop) -> None:
    """Go back to the checkout after paying, and resubmit it if possible. This must not place a second order."""
    _, page = browser_shop.customer("back")
    pay(page)
    wait_for_confirmation(page)
    page.go_back()
    page.go_back()
    page.wait_for_load_state()
    button = page.get_by_role("button", name="Continue to payment")
    if button.count():
        button.click()
        wait_for_confirmation(page)


def two_tabs(browser_shop: BrowserShop) -> None:
    visit, page = browser_shop.customer("tabs")
    other = visit.new_page()
    # A visible tab would refresh itself, and could show the payment before the second click.
    other.add_init_script("Object.defineProperty(document, 'hidden', {value: true})")
    other.set_default_timeout(60_000)
    other.goto(page.url)
    for one in (page, other):
        one.locator("main").get_by_role("button", name="Pay").click(no_wait_after=True)
    wait_for_confirmation(page)
    wait_for_confirmation(other)


def reload_while_paying(browser_shop: BrowserShop) -> None:
    _, page = browser_shop.customer("reload")
    page.get_by_label("Card number").fill("4000 0000 0000 0119")
    page.locator("main").get_by_role("button", name="Pay").click(no_wait_after=True)
    page.reload()
    if page.get_by_label("Card number").count():
        pay(page)
    wait_for_confirmation(page)


def without_script(browser_shop: BrowserShop) -> None:
    _, page = browser_shop.customer("plain", java_script_enabled=False)
    page.get_by_label("to this card").check()
    page.locator("main").get_by_role("button", name="Pay").dblclick()
    wait_for_confirmation(page)


def leader_killed(browser_shop: BrowserShop) -> None:
    _, page = browser_shop.customer("leader")
    page.locator("main").get_by_role("button", name="Pay").click(no_wait_after=True)
    browser_shop.cluster.kill(browser_shop.leader)
    wait_for_confirmation(page)


def web_process_killed(browser_shop: BrowserShop) -> None:
    _, page = browser_shop.customer("process")
    page.locator("main").get_by_role("button", name="Pay").click(no_wait_after=True)
    browser_shop.web.kill_one()
    browser_shop.web.kill_one()
    wait_for_confirmation(page)


LONG_WORD = "W" * 90
SCREENS: dict[str, dict[str, Any]] = {
    "desktop": {"viewport": {"width": 1280, "height": 800}},
    "phone": {"viewport": {"width": 360, "height": 780}, "color_scheme": "dark"},
}


def tour(browser_shop: BrowserShop, screen: str) -> None:
    """Buy, ship, return and refund, and check the layout of every page on the way."""
    options = SCREENS[screen]
    visit, shopper = browser_shop.customer(f"{screen}-{LONG_WORD}", timezone_id="Asia/Tokyo", locale="en-GB", **options)
    shop_around(browser_shop, screen, shopper)
    visit.clear_cookies()
    run_back_office(browser_shop, screen, shopper)


def check_page(browser_shop: BrowserShop, page: Page, name: str, heading: str = "") -> None:
    """Check that the page fits the screen and that every field has a label."""
    page.get_by_role("heading", name=heading or None).first.wait_for()
    page.wait_for_load_state()
    browser_shop.shot(page, name)
    assert page.evaluate("document.documentElement.scrollWidth <= window.innerWidth"), name
    fields = "[...document.querySelectorAll('input:not([type=hidden]),textarea,select')]"
    assert page.evaluate(f"{fields}.filter(one => !one.labels.length && !one.ariaLabel).length") == 0, name


def shop_around(browser_shop: BrowserShop, screen: str, page: Page) -> None:
    assert "GMT+9" in page.locator("time").first.inner_text()
    check_page(browser_shop, page, f"{screen}-payment")
    pay(page)
    wait_for_confirmation(page)
    page.get_by_text("Change address").click()
    page.get_by_label("Shipping address").fill(f"Ann\n{LONG_WORD}")
    page.get_by_role("button", name="Save address").click()
    page.get_by_role("status").wait_for()
    check_page(browser_shop, page, f"{screen}-order")
    page.get_by_role("link", name="Cancel order").click()
    check_page(browser_shop, page, f"{screen}-cancel", "Cancel this order?")
    page.goto(f"{browser_shop.address}/?q=jug")
    page.get_by_role("link", name="Jug").click()
    check_page(browser_shop, page, f"{screen}-long-name", "Jug")
    page.get_by_role("button", name="Add to cart").click()
    check_page(browser_shop, page, f"{screen}-cart", "Your cart")
    for url in ("/", "/products/mug~moss", "/checkout", "/orders", "/account", f"/{LONG_WORD}"):
        page.goto(browser_shop.address + url)
        check_page(browser_shop, page, f"{screen}{url[:20].replace('/', '-')}")


def run_back_office(browser_shop: BrowserShop, screen: str, page: Page) -> None:
    page.goto(f"{browser_shop.address}/desk")
    page.get_by_label("Email or username").fill("Merchant")
    page.get_by_label("Password").fill(PASSWORD)
    page.get_by_role("button", name="Log in").click()
    check_page(browser_shop, page, f"{screen}-desk", "Dashboard")
    for url in ("products", "products/JUG%2001%2FW", "products/JUG%2001%2FW/count", "orders/%232001", "orders"):
        page.goto(f"{browser_shop.address}/desk/{url}")
        check_page(browser_shop, page, f"{screen}-desk-{url.replace('/', '-')}")
    page.get_by_role("searchbox").fill(screen.upper())
    page.get_by_role("button", name="Search").click()
    page.wait_for_url(re.compile("q="))
    page.locator("table").get_by_role("link").click()
    page.get_by_role("button", name="Mark as shipped").click()
    page.get_by_text("marked as shipped").wait_for()
    page.get_by_text("Return items").click()
    page.get_by_label("Sencha").fill("1")
    check_page(browser_shop, page, f"{screen}-desk-order")
    page.get_by_role("button", name="Review return").click()
    check_page(browser_shop, page, f"{screen}-desk-return", "Confirm return")
    page.get_by_role("button", name="Refund €15.23").click()
    page.get_by_text("Return recorded").wait_for()
    page.get_by_role("link", name="Refund shipping").click()
    page.get_by_role("button", name="Refund €5.83").click()
    page.get_by_text("Shipping refund recorded").wait_for()
    check_page(browser_shop, page, f"{screen}-desk-returned")


STORIES = [double_click, back_button, two_tabs, reload_while_paying, without_script, leader_killed, web_process_killed]


def run_scenarios(
    browser_shop: Callable[[Browser], BrowserShop], stories: Sequence[Callable[[BrowserShop], None]]
) -> list[str]:
    from playwright.sync_api import sync_playwright

    with sync_playwright() as play:
        browser = play.chromium.launch(executable_path=CHROMIUM, args=["--disable-background-networking"])
        there = browser_shop(browser)
        for story in stories:
            story(there)
        browser.close()
    return there.complaints


@pytest.mark.web
async def test_each_scenario_gives_one_paid_order_and_one_capture() -> None:
    """Each scenario in ``STORIES`` gives exactly one paid order and one capture, and the final audit passes."""
    async with local_cluster(replicas=3, state_machine="shop_sm:Shop") as cluster, cluster.client() as log:
        await load_demo_catalogue(RetryingShop(log))
        leader = await cluster.leader()
        with web_processes(cluster) as web:
            await trio.to_thread.run_sync(Shopper(web.port).get, "/")
            complaints = await trio.to_thread.run_sync(
                run_scenarios, lambda browser: BrowserShop(browser, web, cluster, leader), STORIES
            )
            await cluster.start(leader)
            await trio.sleep(1)  # wait for the last payment to be captured
        totals = (await ShopClient(log).totals()).currencies[0]
        assert totals.by_status[Status.PAID] == len(STORIES)
        assert totals.orders == len(STORIES)
        assert len(captured(web.payments)) == len(STORIES)
        assert complaints == []
        outcome = await audit_all(cluster.endpoints, 10.0)
        assert outcome.exit_code == 0, [violation for one in outcome.audits for violation in one.violations]


@pytest.mark.long
@pytest.mark.parametrize("screen", SCREENS)
async def test_every_page_fits_the_screen(screen: str) -> None:
    async with local_cluster(replicas=1, state_machine="shop_sm:Shop") as cluster, cluster.client() as log:
        shop, leader = ShopClient(log), await cluster.leader()
        await load_demo_catalogue(RetryingShop(log))
        await shop.run(SignUp("m-1", "merchant", QUICK.hash(PASSWORD), is_merchant=True))
        await shop.run(ImportProduct(PutProduct("JUG 01/W", f"Jug {LONG_WORD}", 1_299, "EUR"), stock=4))
        lines = [ImportedLine("APRON-S", 2, 2_900, "Linen apron")]
        await shop.run(ImportOrder("#2001", "", lines, "EUR", 1_709_290_000_000, discount_minor=200))
        with web_processes(cluster, 1) as web:
            await trio.to_thread.run_sync(Shopper(web.port).get, "/")
            complaints = await trio.to_thread.run_sync(
                run_scenarios,
                lambda browser: BrowserShop(browser, web, cluster, leader),
                [partial(tour, screen=screen)],
            )
        assert complaints == []
        assert (await shop.totals()).currencies[0].revenue_minor == 5_600, "the new order is refunded in full"
