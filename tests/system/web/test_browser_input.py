"""Clicks, a shared browser and unsaved input in Chromium, on a desktop and on a phone, with and without JavaScript."""

from functools import partial
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

import pytest
import trio

from replog import local_cluster
from shop_sm import ShopClient
from shop_sm.commands import CheckOut, PayOrder, ShipOrder, SignUp, Wanted
from shop_sm.web.services.demo_catalogue import load_demo_catalogue
from shop_sm.web.services.retrying_client import RetryingShop

from .asgi_clients import PASSWORD, QUICK
from .processes import Shopper, web_processes
from .test_browser import FORGET_CLICKS, SCREENS, BrowserShop, browser_is_there, run_scenarios, wait_for_confirmation

if TYPE_CHECKING:
    from playwright.sync_api import Locator

__all__ = ["browser_is_there"]

pytestmark = [pytest.mark.processes, pytest.mark.timeout(900), pytest.mark.web]

PHONE = SCREENS["phone"] | {"has_touch": True, "is_mobile": True}
DEVICES = {
    "mouse": SCREENS["desktop"],
    "touch": PHONE,
    "plain-mouse": SCREENS["desktop"] | {"java_script_enabled": False},
    "plain-touch": PHONE | {"java_script_enabled": False},
}
STOPPED_CLOCK = """
    Object.defineProperty(performance, "timeOrigin", {value: 0});
    Object.defineProperty(Event.prototype, "timeStamp", {get: () => Number(sessionStorage.getItem("now"))});
"""
"""Gives each click the time that the test has set, so that a busy machine cannot pull a double click apart."""
PATIENT = "const wait = setTimeout; window.setTimeout = (then, ms) => ms === 3000 ? 0 : wait(then, ms)"
"""Keeps the script from calling the shop slow, and letting links through, just because the machine is busy."""


class Visitor:
    """A person who presses places on the screen. Playwright's own ``click`` would wait until a control takes it."""

    def __init__(self, shop: BrowserShop, device: str) -> None:
        self.shop, self.device = shop, device
        self.now_ms = 0
        self.place = [0.0, 0.0]
        self.has_script = "java_script_enabled" not in DEVICES[device]
        visit = shop.browser.new_context(**DEVICES[device])
        visit.set_default_timeout(60_000)
        visit.add_init_script(STOPPED_CLOCK)
        self.page = visit.new_page()
        self.page.on("pageerror", lambda error: shop.complaints.append(str(error)))
        self.page.add_init_script(PATIENT)
        self.posted: list[str] = []
        self.page.on("request", lambda request: request.method == "POST" and self.posted.append(request.url))

    def button(self, name: str) -> Locator:
        return self.page.get_by_role("button", name=name).last

    def press(self, control: Locator, after_ms: int = 1_000, *, is_same_place: bool = False) -> None:
        """Press the centre of a control. With ``is_same_place``, first move the control under the last press."""
        self.now_ms += after_ms
        control.evaluate("(one, now) => { sessionStorage.setItem('now', now); }", self.now_ms)
        control.evaluate("one => one.scrollIntoView({block: 'center'})")
        if is_same_place:
            control.evaluate(MOVE_TO, self.place)
        else:
            self.place = control.evaluate(CENTRE)
        (self.page.touchscreen.tap if "touch" in self.device else self.page.mouse.click)(*self.place)

    def press_again(self, control: Locator) -> None:
        """Let the second half of a double click land on a control, and check that it submits nothing."""
        control.wait_for()
        self.posted.clear()
        self.press(control, 450, is_same_place=True)
        self.page.reload()
        assert self.posted == []

    def press_at_once(self, first: Locator, second: Locator) -> None:
        """Press the second control before the network has delivered the first one's form."""
        self.page.evaluate(HOLD_FETCH)
        self.press(first)
        self.press(second, 100)
        self.page.evaluate("release()")

    def go_back_to(self, path: str) -> None:
        """Go to the oldest entry of the history that has this path, as with a long press on Back."""
        devtools = self.page.context.new_cdp_session(self.page)
        entries = devtools.send("Page.getNavigationHistory")["entries"]
        entry = next(one for one in entries if urlsplit(one["url"]).path == path)
        devtools.send("Page.navigateToHistoryEntry", {"entryId": entry["id"]})
        self.page.wait_for_url(entry["url"])

    def log_in(self, name: str) -> None:
        self.page.goto(f"{self.shop.address}/sign-in")
        self.page.get_by_label("Email or username").fill(f"{name}-{self.device}")
        self.page.get_by_label("Password").fill(PASSWORD)
        self.press(self.button("Create account"))
        self.button("Log out").wait_for()

    def log_out(self) -> None:
        self.press(self.button("Log out"))
        self.page.get_by_role("link", name="Log in").wait_for()

    def add(self, sku: str) -> None:
        self.page.goto(f"{self.shop.address}/products/{sku}")
        self.press(self.button("Add to cart"))
        self.page.get_by_text("Cart updated").wait_for()

    def check_out(self, address: str) -> None:
        self.press(self.button("Check out"))
        self.page.get_by_label("Shipping address").fill(address)
        self.press(self.button("Continue to payment"))
        self.page.get_by_label("Card number").wait_for()

    def pay(self) -> None:
        if not self.has_script:
            self.press(self.page.get_by_label("to this card"))
        self.press(self.button("Pay"))


HOLD_FETCH = """() => {
    const send = fetch, { promise, resolve } = Promise.withResolvers();
    window.release = resolve;
    window.fetch = (...request) => promise.then(() => send(...request));
}"""
CENTRE = "one => { const box = one.getBoundingClientRect(); return [box.x + box.width / 2, box.y + box.height / 2]; }"
MOVE_TO = """(one, [x, y]) => {
    Object.assign(one.style, {position: "fixed", zIndex: 9, left: `${x - 9}px`, top: `${y - 9}px`});
}"""


def quick_clicks_count(shop: BrowserShop, device: str) -> None:
    """A variant needs no request. A click counts if it is at another place or late enough. Back adds again."""
    guest = Visitor(shop, device)
    page = guest.page
    page.goto(f"{shop.address}/products/mug~blue")
    page.get_by_label("Quantity").fill("2")
    place = guest.button("Add to cart").evaluate("one => one.offsetTop")
    guest.press(page.get_by_text("Sold out"))
    assert page.get_by_label("rust").is_checked()
    guest.press(page.get_by_text("moss", exact=True))
    assert guest.button("Add to cart").evaluate("one => one.offsetTop") == place
    shop.shot(page, f"{device}-variant")
    guest.press(guest.button("Add to cart"), 50)
    assert page.get_by_label("Quantity of Morning mug, moss").input_value() == "2"
    guest.press(guest.button("Remove"), 550, is_same_place=True)
    page.get_by_text("Your cart is empty").wait_for()
    guest.go_back_to("/products/mug~blue")
    page.get_by_label("Quantity", exact=True).fill("2")
    assert page.get_by_role("status").count() == 0
    guest.press(page.get_by_text("moss", exact=True))
    guest.press(guest.button("Add to cart"))
    assert page.get_by_label("Quantity of Morning mug, moss").input_value() == "2"


def clicks_wait_for_their_turn(shop: BrowserShop, device: str) -> None:
    guest = Visitor(shop, device)
    page = guest.page
    for sku in ("sencha", "matcha"):
        guest.add(sku)
    page.goto(f"{shop.address}/products/kyusu")
    guest.press_at_once(guest.button("Add to cart"), page.get_by_role("link", name="Shop", exact=True))
    page.get_by_role("heading", name="Tea and pottery").wait_for()
    assert page.locator(".count").inner_text() == "3"

    page.goto(f"{shop.address}/cart")
    guest.press_at_once(page.locator("[name=remove][value=sencha]"), page.locator("[name=remove][value=matcha]"))
    page.locator(".lines li:only-child").get_by_label("teapot").fill("2")
    guest.press_at_once(guest.button("Update cart"), guest.button("Check out"))
    page.get_by_role("heading", name="Log in to check out").wait_for()
    assert page.locator(".count").inner_text() == "2"

    page.goto(f"{shop.address}/cart")
    other_tab = page.context.new_page()
    other_tab.goto(page.url)
    other_tab.get_by_label("teapot").fill("3")
    other_tab.keyboard.press("Enter")
    other_tab.get_by_text("Cart updated").wait_for()
    page.bring_to_front()
    guest.press_at_once(guest.button("Check out"), page.get_by_role("link", name="Continue shopping"))
    page.get_by_text("changed in another window").wait_for()  # the link does not hide a refusal
    assert page.locator(".count").inner_text() == "3"


def a_guests_cart_is_personal(shop: BrowserShop, device: str) -> None:
    visitor = Visitor(shop, device)
    page = visitor.page
    visitor.add("matcha")
    other_tab = page.context.new_page()
    other_tab.goto(page.url)
    page.bring_to_front()
    visitor.log_in("guest")
    visitor.log_out()
    if visitor.has_script:
        other_tab.get_by_text("Your cart is empty").wait_for()
    visitor.go_back_to("/sign-in")
    page.get_by_role("heading", name="Log in").wait_for()
    assert page.get_by_label("Email or username").input_value() == ""
    visitor.go_back_to("/cart")
    page.get_by_text("Your cart is empty").wait_for()
    assert page.get_by_role("status").count() == 0


def back_refills_no_form_that_was_saved(shop: BrowserShop, device: str) -> None:
    merchant = Visitor(shop, device)
    page, order = merchant.page, f"/desk/orders/{device}"
    page.goto(f"{shop.address}/sign-in?next=/orders")
    page.get_by_label("Email or username").fill("merchant")
    page.get_by_label("Password").fill(PASSWORD)
    merchant.press(merchant.button("Log in"))
    page.get_by_role("heading", name="My orders").wait_for()

    page.goto(shop.address + order)
    merchant.press(page.get_by_text("Return items"))
    page.get_by_label("Sencha").fill("1")
    merchant.press(merchant.button("Review return"))
    page.get_by_role("listitem").filter(has_text="1 \N{MULTIPLICATION SIGN} Sencha").wait_for()
    shop.shot(page, f"{device}-confirm-return")
    if not merchant.has_script:
        merchant.press(page.get_by_label("I am sure"))
    merchant.press(merchant.button("Refund"))
    page.get_by_text("Return recorded").wait_for()
    merchant.go_back_to(f"{order}/return")
    page.get_by_text("A return has been recorded").wait_for()
    assert page.get_by_label("Sencha").input_value() == "0"
    merchant.go_back_to(order)
    page.get_by_text("A return has been recorded").wait_for(state="detached")
    page.wait_for_load_state()
    assert page.get_by_label("Sencha").input_value() == "0"

    page.goto(f"{shop.address}/desk/products/sencha")
    page.get_by_label("Quantity change").fill("12")
    merchant.press(merchant.button("Adjust stock"))
    page.get_by_text("Stock updated").wait_for()
    page.goto(f"{shop.address}/orders")
    merchant.go_back_to("/desk/products/sencha")
    assert page.get_by_label("Quantity change").input_value() == ""


def second_clicks_do_not(shop: BrowserShop, device: str) -> None:
    ann = Visitor(shop, device)
    page = ann.page
    ann.log_in("twice")
    ann.add("sencha")
    if ann.has_script:
        ann.add("matcha")
        ann.press(page.locator("[name=remove][value=matcha]"))
        ann.press_again(page.locator("li:only-child [name=remove]"))
    ann.check_out("Ann\n12 Mill Lane")
    ann.press_again(ann.button("Pay"))
    ann.press(page.get_by_role("link", name="Cancel order"))
    page.get_by_role("heading", name="Cancel this order?").wait_for()
    shop.shot(page, f"{device}-cancel")
    ann.press_again(ann.button("Cancel order"))

    ann.press(page.get_by_role("link", name="Back to order"))
    ann.press(page.get_by_text("Change address"))
    page.get_by_label("Shipping address").fill("Ann\n9 New Road")
    ann.pay()
    assert "not saved yet" in page.get_by_role("alert").inner_text()
    shop.shot(page, f"{device}-unsaved-address")
    ann.press(ann.button("Save address"))
    page.get_by_role("status").wait_for()
    ann.pay()
    wait_for_confirmation(page)
    assert "9 New Road" in page.locator("aside > p").last.inner_text()


def the_next_customer_sees_nothing(shop: BrowserShop, device: str) -> None:
    visitor = Visitor(shop, device)
    page = visitor.page
    visitor.log_in("first")
    visitor.add("sencha")
    visitor.check_out("1 Secret Street")
    other_tab = page.context.new_page()
    other_tab.goto(page.url)
    page.bring_to_front()
    visitor.log_out()
    if visitor.has_script:
        other_tab.get_by_role("heading", name="Log in").wait_for()
    page.go_back()
    page.get_by_role("heading", name="Log in").wait_for()

    visitor.log_in("second")
    visitor.add("sencha")
    page.goto(f"{shop.address}/checkout")
    assert page.get_by_label("Shipping address").input_value() == ""
    page.get_by_label("Shipping address").fill("2 Secret Street")  # a browser restores this text on Back
    devtools = page.context.new_cdp_session(page)
    checkout = devtools.send("Page.getNavigationHistory")["entries"][-1]
    page.goto(f"{shop.address}/account")
    visitor.log_out()
    visitor.log_in("third")
    visitor.add("matcha")
    devtools.send("Page.navigateToHistoryEntry", {"entryId": checkout["id"]})
    page.get_by_text("1 \N{MULTIPLICATION SIGN} Matcha").wait_for()
    page.wait_for_load_state("networkidle")
    assert page.get_by_label("Shipping address").input_value() == ""


def unsaved_input_in_the_back_office(shop: BrowserShop) -> None:
    visit = shop.browser.new_context(**PHONE)
    visit.add_init_script(FORGET_CLICKS)
    page = visit.new_page()
    page.set_default_timeout(60_000)

    def log_in() -> None:
        page.get_by_label("Email or username").fill("merchant")
        page.get_by_label("Password").fill(PASSWORD)
        page.get_by_role("button", name="Log in").click()

    page.goto(f"{shop.address}/desk/products/sencha")
    log_in()
    page.get_by_label("Price").fill("1,00")
    page.get_by_role("button", name="Save").click()
    page.get_by_role("alert").wait_for()
    page.get_by_label("Quantity change").fill("12")
    page.get_by_role("button", name="Adjust stock").click()
    page.get_by_text("not saved yet").wait_for()
    assert page.get_by_label("Price").input_value() == "1,00"
    page.get_by_label("Price").fill("1.00")
    page.get_by_label("Quantity change").fill("12")
    page.get_by_role("button", name="Adjust stock").click()
    page.locator("[data-sent]").wait_for(state="detached")
    assert "not saved yet" in page.get_by_role("alert").inner_text()
    shop.shot(page, "desk-unsaved-price")
    assert page.get_by_label("Price").input_value() == "1.00"
    page.get_by_label("Quantity change").fill("12")
    visit.clear_cookies()
    page.get_by_role("button", name="Adjust stock").click()
    page.get_by_text("You were logged out").wait_for()
    log_in()
    assert page.get_by_label("Quantity change").input_value() == "12"
    shop.shot(page, "desk-restored")
    page.get_by_role("button", name="Adjust stock").click()
    page.get_by_text("Stock updated").wait_for()


ON_EVERY_DEVICE = (quick_clicks_count, second_clicks_do_not, the_next_customer_sees_nothing)
STORIES = {story.__name__: [partial(story, device=device) for device in DEVICES] for story in ON_EVERY_DEVICE}
STORIES["back"] = [
    partial(story, device=device)
    for story in (a_guests_cart_is_personal, back_refills_no_form_that_was_saved)
    for device in ("touch", "plain-mouse")
]
STORIES["unsaved_input_and_queued_clicks"] = [
    unsaved_input_in_the_back_office,
    partial(clicks_wait_for_their_turn, device="mouse"),
]


async def ship_two_teas(shop: ShopClient, order: str) -> None:
    placed = await shop.run(CheckOut(order, "m-1", [Wanted("sencha", 2)]))
    await shop.run_batch([PayOrder(order, placed.total_minor, "EUR", order), ShipOrder(order)])


@pytest.mark.parametrize("story", STORIES)
async def test_in_chromium(story: str) -> None:
    async with local_cluster(replicas=1, state_machine="shop_sm:Shop") as cluster, cluster.client() as log:
        await load_demo_catalogue(RetryingShop(log))
        await ShopClient(log).run(SignUp("m-1", "merchant", QUICK.hash(PASSWORD), is_merchant=True))
        for device in DEVICES:
            await ship_two_teas(ShopClient(log), device)
        with web_processes(cluster, 1) as web:
            await trio.to_thread.run_sync(Shopper(web.port).get, "/")
            complaints = await trio.to_thread.run_sync(
                run_scenarios, lambda browser: BrowserShop(browser, web, cluster, ""), STORIES[story]
            )
        assert complaints == []
