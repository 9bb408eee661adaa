"""The gateway's console in Chromium: logging in, live pages, running methods, and the desktop and phone layouts.

``make web`` installs what these tests need. Without it they are skipped.
"""

import re
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest
from anyio.from_thread import start_blocking_portal

import replog
import replog.blocking
from replog.gateway.console.rendering import render
from replog.gateway.problems import Kind, Problem
from tests.polling import DEADLINE_S
from tests.ports import reserved_ports
from tests.system.http_gateway.http_caller import gateway_process
from tests.unit.gateway.console_service import MARKUP, Billing, fill
from tests.unit.gateway.test_console import PAGES

from .test_browser_input import HOLD_FETCH
from .test_node_page import CHROMIUM, PHONE, shot

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page, Route

pytestmark = [pytest.mark.web, pytest.mark.processes, pytest.mark.timeout(600)]
DESKTOP = {"viewport": {"width": 1280, "height": 800}}
TOKENS = {"operator": "o" * 32, "viewer": "v" * 32}
NO_LEADER = "no leader has answered in time."
Visit = Callable[..., "Page"]


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    playwright = pytest.importorskip(
        "playwright.sync_api", reason="playwright is not installed: `make web` installs it"
    )
    if CHROMIUM is None:
        pytest.skip("there is no Chromium on this machine: apt-get install chromium")
    with playwright.sync_playwright() as driver:
        yield driver.chromium.launch(executable_path=CHROMIUM)


@pytest.fixture(scope="module")
def endpoints(browser: Browser) -> Iterator[tuple[str, ...]]:
    starting = replog.local_cluster(replicas=1, state_machine=f"{Billing.__module__}:Billing")
    with start_blocking_portal("trio") as portal, portal.wrap_async_context_manager(starting) as cluster:
        yield cluster.endpoints


@pytest.fixture(scope="module")
def client(endpoints: tuple[str, ...]) -> Iterator[replog.blocking.Client]:
    with replog.blocking.connect(endpoints, options=replog.ClientOptions(timeout_s=DEADLINE_S)) as client:
        fill(client.call)
        yield client


@pytest.fixture(scope="module")
def url(endpoints: tuple[str, ...], client: object, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    tokens: Path = tmp_path_factory.mktemp("console") / "tokens.toml"
    tokens.write_text(
        f'[operator]\ntoken = "{TOKENS["operator"]}"\nroles = ["read", "write"]\n'
        f'[viewer]\ntoken = "{TOKENS["viewer"]}"\nroles = ["read"]\n'
    )
    with gateway_process(endpoints, "--tokens", str(tokens)) as (_, url):
        yield url


@pytest.fixture
def visit(browser: Browser, url: str) -> Iterator[Visit]:
    """Return a function that opens a page. A script error, a dialog or a violation of the CSP fails the test."""
    complaints: list[str] = []

    def open_page(path: str, user: str = "operator", screen: Any = DESKTOP) -> Page:
        page = browser.new_context(http_credentials={"username": "", "password": TOKENS[user]}, **screen).new_page()
        page.set_default_timeout(DEADLINE_S * 1000)
        page.on("pageerror", lambda error: complaints.append(str(error)))
        page.on("dialog", lambda dialog: (complaints.append(dialog.message), dialog.dismiss()))
        page.on("console", lambda line: "Content Security Policy" in line.text and complaints.append(line.text))
        page.on("request", lambda request: request.url.startswith(url) or complaints.append(request.url))
        page.goto(f"{url}/console/{path}")
        return page

    yield open_page
    for context in browser.contexts:
        context.close()
    assert complaints == []


def run(page: Page, title: str) -> str:
    """Submit the form, wait for an outcome with this title, and return its text."""
    page.evaluate("document.getElementById('outcome').hidden = true")
    page.get_by_role("button", name="Run").click()
    page.locator("#outcome").wait_for()
    assert title in page.locator("#outcome h2").inner_text(), page.locator("#outcome").inner_text()
    return page.locator("#outcome").inner_text().partition("\n")[2].strip()


def fail_with_503(route: Route) -> None:
    """Answer with the console's page for a cluster without a quorum."""
    caller = SimpleNamespace(name="operator", roles=["read"])
    page = render("problem", service="Billing", caller=caller, problem=Problem(Kind.UNAVAILABLE, NO_LEADER))
    route.fulfill(status=503, content_type="text/html", body=bytes(page.body))


@pytest.mark.parametrize("screen", ["desktop", "phone"])
def test_every_page_fits_the_screen_and_shows_text_as_text(visit: Visit, url: str, screen: str) -> None:
    page = visit("", screen=PHONE if screen == "phone" else DESKTOP)
    for path in PAGES:
        page.goto(f"{url}/console/{path}")
        shot(page, f"console-{screen}-{re.sub('[^a-z]+', '-', path) or 'tables'}")
        assert page.evaluate("document.documentElement.scrollWidth <= innerWidth"), path
        assert page.locator("main img, main script").count() == 0, path
        if path in ("table?name=invoices", "table?name=visits", "jobs?queue=mail", "locks", "timers"):
            assert MARKUP in page.locator("main").inner_text(), path


def test_a_browser_logs_in_with_a_token_as_its_password(browser: Browser, url: str) -> None:
    with browser.new_context(http_credentials={"username": "", "password": "w" * 32}) as context:
        assert context.new_page().goto(url).status == 401
    with browser.new_context() as context:
        page = context.new_page()
        page.goto(url.replace("://", f"://anyone:{TOKENS['viewer']}@"))
        page.get_by_role("link", name="Methods").click()
        page.get_by_role("link", name="describe").click()
        page.get_by_label("count").fill("1")
        assert run(page, "Result") == '"(1, 1.0, False, None)"'
        page.get_by_role("link", name="Methods").click()
        page.get_by_role("link", name="visit").click()
        assert page.get_by_role("button", name="Run").is_disabled()


def test_pages_show_changes_and_keep_what_the_user_has_typed(visit: Visit, client: replog.blocking.Client) -> None:
    page = visit("table?name=visits", "viewer")
    page.get_by_label("Value").fill("half typed")
    client.call(Billing.visit, f"new {MARKUP}")
    page.get_by_role("link", name=f"new {MARKUP}").wait_for()
    assert page.evaluate("document.activeElement.value") == "half typed"

    page.route("**/console/table*", lambda route: route.abort())
    page.get_by_text("Not live").wait_for()
    assert page.get_by_role("alert").inner_text() == "The gateway does not answer."
    page.route("**/console/table*", fail_with_503)
    page.get_by_role("alert").filter(has_text=NO_LEADER).wait_for()
    assert page.get_by_role("link", name=f"new {MARKUP}").is_visible()
    shot(page, "console-desktop-stale")
    page.unroute("**/console/table*")
    page.get_by_text("Live", exact=True).wait_for()
    assert page.get_by_role("alert").count() == 0

    page.get_by_role("link", name="Locks").click()
    client.call(Billing.locks.release, "nightly report", "web-1")
    page.get_by_text("web-2.example.com").wait_for()


@pytest.mark.parametrize("screen", ["desktop", "phone"])
def test_a_form_runs_a_command(visit: Visit, client: replog.blocking.Client, screen: str) -> None:
    page = visit("method?name=bill", screen=PHONE if screen == "phone" else DESKTOP)
    page.get_by_label("number").fill("100")
    page.get_by_label("customer").fill(MARKUP)
    page.get_by_label("due is null").check()
    page.get_by_label("status").select_option("paid")
    page.get_by_label("lines").fill("[{")
    assert "lines must be JSON" in run(page, "not sent")
    page.get_by_label("lines").fill('[{"product": "tea", "price": "cheap"}]')
    assert "lines[0].price" in run(page, "do not fit")
    page.get_by_label("lines").fill('[{"product": "tea", "price": "4.50"}]')
    assert '"status": "paid",\n  "due": null' in run(page, "Applied")
    shot(page, f"console-{screen}-applied")


def test_a_form_shows_a_rejection_and_sends_numbers_exactly(visit: Visit) -> None:
    page = visit("method?name=pay")
    page.get_by_label("number").fill("404")
    page.get_by_label("note").fill(MARKUP)
    assert f"there is no invoice 404 {MARKUP}" in run(page, "Rejected: Unknown")
    shot(page, "console-desktop-rejected")
    page = visit("method?name=describe")
    page.get_by_label("count").fill(str(2**70 + 1))
    page.get_by_label("ratio").fill("NaN")
    page.get_by_label("is_final").select_option("true")
    page.get_by_role("textbox", name="extra").fill("[1, null]")
    assert run(page, "Result") == f'"({2**70 + 1}, nan, True, [1, None])"'


def test_a_double_click_or_a_repeat_after_a_lost_reply_runs_once(visit: Visit) -> None:
    def lose_reply(route: Route) -> None:
        route.fetch(headers={**route.request.headers, "authorization": f"Bearer {TOKENS['operator']}"})
        route.abort()

    page = visit("method?name=visit")
    page.get_by_label("page").fill("once")
    page.route("**/call/visit", lose_reply, times=1)
    run(page, "may have been applied")
    assert [run(page, "Applied"), run(page, "Applied")] == ["1", "2"]
    page.get_by_role("button", name="Run").dblclick(delay=100)
    page.locator("#outcome pre", has_text="3").wait_for()
    assert run(page, "Applied") == "4"


def test_a_form_works_once_it_replaces_an_error_page(visit: Visit) -> None:
    page = visit("method?name=visit")
    page.route("**/console/method*", fail_with_503, times=1)
    assert page.reload().status == 503
    page.get_by_label("page").fill("after an outage")
    assert run(page, "Applied") == "1"


def test_a_call_with_other_arguments_waits_for_the_running_one(visit: Visit) -> None:
    page = visit("method?name=visit")
    page.evaluate(HOLD_FETCH)
    for name in ("first", "second", "second"):
        page.get_by_label("page").fill(name)
        page.keyboard.press("Enter")
    page.evaluate("release()")
    page.locator("[aria-busy=false]").wait_for()
    assert run(page, "Applied") == "2"


def test_a_waiting_call_does_not_hide_the_failure_of_the_running_one(visit: Visit) -> None:
    page = visit("method?name=visit")
    page.route("**/call/visit", lambda route: route.abort(), times=1)
    page.evaluate(HOLD_FETCH)
    for name in ("lost", "not sent"):
        page.get_by_label("page").fill(name)
        page.keyboard.press("Enter")
    page.evaluate("release()")
    page.locator("[aria-busy=false]").wait_for()
    outcome = page.locator("#outcome").inner_text()
    assert ("may have been applied" in outcome, "not sent" in outcome) == (True, True)
    assert run(page, "Applied") == "1"


def test_a_form_keeps_its_input_without_the_script(visit: Visit) -> None:
    page = visit("method?name=visit", screen=DESKTOP | {"java_script_enabled": False})
    page.get_by_label("page").fill("typed")
    page.get_by_role("button", name="Run").click()
    assert page.get_by_label("page").input_value() == "typed"


def test_an_event_source_gets_each_record_once_although_every_process_restarts(browser: Browser) -> None:
    starting, values = replog.local_cluster(replicas=3, state_machine=f"{Billing.__module__}:Billing"), []
    with (
        start_blocking_portal("trio") as portal,
        portal.wrap_async_context_manager(starting) as cluster,
        replog.blocking.connect(cluster.endpoints, options=replog.ClientOptions(timeout_s=DEADLINE_S)) as client,
        browser.new_context() as context,
    ):

        def append(count: int) -> None:
            values.extend(f"line\n\n{len(values)}" for _ in range(count))
            client.call(Billing.events.extend, values[-count:])

        def check() -> None:
            page.wait_for_function(f"seen.length >= {len(values)}")
            assert page.evaluate("seen") == values

        page, (port,) = context.new_page(), reserved_ports(1)
        page.set_default_timeout(DEADLINE_S * 1000)
        with gateway_process(cluster.endpoints, "--timeout", "1", port=port) as (_, url):
            append(3)
            page.goto(f"{url}/healthz")
            page.evaluate("""() => {
                window.seen = [], window.problems = 0, window.source = new EventSource("/watch/events?after=0");
                source.onmessage = event => seen.push(JSON.parse(event.data).value);
                source.addEventListener("problem", () => problems++);
            }""")
            check()
            for name in ("n1", "n2", "n3"):
                cluster.kill(name)
                portal.call(cluster.wait_ended, name)
            page.wait_for_function("problems >= 2")  # the second one answers a reconnection
            for name in ("n1", "n2", "n3"):
                portal.call(cluster.start, name)
            append(2)
            check()
            append(2_500)
        append(2)
        with gateway_process(cluster.endpoints, port=port):
            check()
