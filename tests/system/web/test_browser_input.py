"""Second clicks and unsaved input in Chromium, on a desktop and on a phone, with and without JavaScript."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

import pytest
import trio

from replog import local_cluster
from shop_sm import ShopClient
from shop_sm.commands import SignUp
from shop_sm.web.services.demo_catalogue import load_demo_catalogue
from shop_sm.web.services.retrying_client import RetryingShop

from .asgi_clients import PASSWORD, QUICK
from .processes import Shopper, web_processes
from .test_browser import (
    QUICK_RATE,
    SCREENS,
    BrowserShop,
    browser_is_there,
    pay,
    run_scenarios,
    set_animation_rate,
    wait_for_confirmation,
)

if TYPE_CHECKING:
    from playwright.sync_api import Locator, Page

__all__ = ["browser_is_there"]

pytestmark = [pytest.mark.processes, pytest.mark.timeout(900), pytest.mark.web]

PHONE = SCREENS["phone"] | {"has_touch": True, "is_mobile": True}
SECOND_CLICK_MS = 450
SET_AGE = """age => {
    for (const part of [document.body, document.querySelector("main")])
        for (const animation of part.getAnimations()) animation.currentTime = age;
}"""


def press_twice(page: Page, first: Locator, second: Locator, *, is_touch: bool) -> None:
    """Press ``first``, and then the place of ``second`` on the next page, as if that were ``SECOND_CLICK_MS`` old.

    The browser's animation clock stands still meanwhile, so a busy machine cannot delay the second press.
    """
    first.click(trial=True)
    set_animation_rate(page, 0)
    first.click()
    second.wait_for()
    page.wait_for_load_state()
    page.evaluate(SET_AGE, SECOND_CLICK_MS)
    centre = "one => { one.scrollIntoView({block: 'center'}); const box = one.getBoundingClientRect();"
    x, y = second.evaluate(centre + " return [box.x + box.width / 2, box.y + box.height / 2]; }")
    posted = []
    page.on("request", lambda request: request.method == "POST" and posted.append(request.url))
    (page.touchscreen.tap if is_touch else page.mouse.click)(x, y)
    set_animation_rate(page, QUICK_RATE)
    page.reload()
    assert posted == []


def second_clicks(shop: BrowserShop, name: str, context: dict[str, Any]) -> None:
    _, page = shop.customer(name, **context)
    twice = partial(press_twice, page, is_touch="has_touch" in context)
    twice(page.get_by_role("link", name="Cancel order"), page.get_by_role("button", name="Cancel order"))
    for sku in ("sencha", "matcha"):
        page.goto(f"{shop.address}/products/{sku}")
        page.get_by_role("button", name="Add to cart").click()
        page.get_by_role("status").wait_for()
    twice(page.locator("[name=remove][value=sencha]"), page.locator("li:only-child [name=remove]"))
    page.get_by_role("button", name="Check out").click()
    twice(page.get_by_role("button", name="Continue to payment"), page.locator("#pay button"))

    page.get_by_text("Change address").click()
    page.get_by_label("Shipping address").fill("Ann\n9 New Road")
    pay(page)
    assert "not saved yet" in page.get_by_role("alert").inner_text()
    shop.shot(page, f"{name}-unsaved-address")
    page.get_by_role("button", name="Save address").click()
    page.get_by_role("status").wait_for()
    pay(page)
    wait_for_confirmation(page)
    assert "9 New Road" in page.locator("aside > p").last.inner_text()


def unsaved_input_in_the_back_office(shop: BrowserShop) -> None:
    visit = shop.browser.new_context(**PHONE)
    page = visit.new_page()
    page.set_default_timeout(60_000)

    def log_in() -> None:
        page.get_by_label("Email or username").fill("merchant")
        page.get_by_label("Password").fill(PASSWORD)
        page.get_by_role("button", name="Log in").click()

    page.goto(f"{shop.address}/desk/products/sencha")
    log_in()
    page.get_by_label("Price").fill("1.00")
    page.get_by_label("Quantity change").fill("12")
    page.get_by_role("button", name="Adjust stock").click()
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


STORIES = [
    partial(second_clicks, name="phone", context=PHONE),
    partial(second_clicks, name="plain", context={"java_script_enabled": False}),
    unsaved_input_in_the_back_office,
]


async def test_only_the_first_click_acts_and_no_input_is_dropped() -> None:
    async with local_cluster(replicas=1, state_machine="shop_sm:Shop") as cluster, cluster.client() as log:
        await load_demo_catalogue(RetryingShop(log))
        await ShopClient(log).run(SignUp("m-1", "merchant", QUICK.hash(PASSWORD), is_merchant=True))
        with web_processes(cluster, 1) as web:
            await trio.to_thread.run_sync(Shopper(web.port).get, "/")
            complaints = await trio.to_thread.run_sync(
                run_scenarios, lambda browser: BrowserShop(browser, web, cluster, ""), STORIES
            )
        assert complaints == []
