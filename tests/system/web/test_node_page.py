"""A node's status page in Chromium: the verdict, live updates while a node dies, and the phone layout.

``make web`` installs what the test needs and runs it. Otherwise it is skipped.
"""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
import trio

from replog import LocalCluster, ask_status, local_cluster

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page

CHROMIUM = shutil.which("chromium") or shutil.which("google-chrome")
SHOTS = os.environ.get("REPLOG_SCREENSHOTS")
"""If set, the directory in which to save a screenshot of each state for manual review."""
PHONE = {"viewport": {"width": 390, "height": 844}, "color_scheme": "dark"}

pytestmark = pytest.mark.processes


@pytest.fixture(autouse=True)
def browser_is_there() -> None:
    pytest.importorskip("playwright", reason="playwright is not installed: `make web` brings it")
    if CHROMIUM is None:
        pytest.skip("there is no Chromium on this machine: apt-get install chromium")


def shot(page: Page, name: str) -> None:
    if SHOTS:
        page.screenshot(path=Path(SHOTS) / f"{name}.png", full_page=True)


class User:
    """A browser user who opens several windows. ``complaints`` collects page errors and console errors."""

    def __init__(self, browser: Browser) -> None:
        self.browser = browser
        self.complaints: list[str] = []

    def open(self, address: str, **context: Any) -> Page:
        page = self.browser.new_context(**context).new_page()
        page.set_default_timeout(20_000)
        page.on("pageerror", lambda error: self.complaints.append(str(error)))
        page.on("console", lambda said: self.complaints.append(said.text) if said.type == "error" else None)
        page.goto(f"http://{address}/")
        return page


def check_backup_age(page: Page, endpoint: str, folder: Path) -> None:
    fact = page.locator("#facts div", has_text="Last backup").locator("dd")
    assert fact.inner_text() == "none reported"
    command = [sys.executable, "-m", "replog", "backup", "create", str(folder), "--endpoints", endpoint]
    subprocess.run(command, check=True, capture_output=True, timeout=120)
    fact.filter(has_text=re.compile(r"^[\d.]+ (s|min) ago$")).wait_for()


def check_events_name_their_peer(page: Page) -> None:
    """Replace the nodes' events with two about n9, of which only the first has a sentence of its own."""
    status = page.request.get(f"{page.url}status.json").json()
    facts = {"peer_unreachable": {"peer": "n9", "reason": "refused"}, "reach_transfer": {"to": "n9"}}
    events = [{"event": name, "level": "info", "at_ms": 10**12, "facts": facts[name]} for name in facts]
    for name, node in status["nodes"].items():
        node["events"] = events if name == status["asked"] else []
    page.route("**/status.json", lambda route: route.fulfill(json=status))
    page.locator("#events li", has_text="n9").nth(1).wait_for()
    page.unroute("**/status.json")


def watch(pages: dict[str, str], leader: str, cluster: LocalCluster, backups: Path) -> list[str]:
    """Kill the leader, and check the status pages of a follower and of the dead node.

    Return the browser errors that occurred before the kill.
    """
    from playwright.sync_api import sync_playwright

    follower = next(name for name in pages if name != leader)
    with sync_playwright() as play:
        visitor = User(play.chromium.launch(executable_path=CHROMIUM, args=["--no-sandbox"]))
        page, phone = visitor.open(pages[follower]), visitor.open(pages[follower], **PHONE)
        of_the_dead = visitor.open(pages[leader])
        for window in (page, phone, of_the_dead):
            window.locator("body.healthy").wait_for()
        assert f"{leader} leads, writes OK" in page.locator("h1").inner_text()
        assert page.locator("#nodes tbody tr").count() == 3
        page.get_by_text("became leader").first.wait_for()
        page.locator("figure .now", has_text="ms").first.wait_for()
        check_backup_age(page, cluster.endpoint(leader), backups)
        shot(page, "healthy")
        check_events_name_their_peer(page)
        complaints, visitor.complaints = visitor.complaints, []
        cluster.kill(leader)
        page.locator("body.degraded").wait_for()
        page.locator("h1", has_text="one more failure stops writes").wait_for()  # after the election
        assert page.locator("tr.is-down .name").inner_text() == leader
        assert leader in page.locator("#steps").inner_text()
        shot(page, "degraded")
        phone.locator("body.degraded").wait_for()
        assert phone.evaluate("document.documentElement.scrollWidth") <= 390
        shot(phone, "phone")
        of_the_dead.locator("body.unknown").wait_for()
        assert "does not answer" in of_the_dead.locator("h1").inner_text()
        assert of_the_dead.locator("#leader a").count() == 2
        shot(of_the_dead, "stale")
        visitor.browser.close()
    return complaints


@pytest.mark.web
async def test_the_status_page_tracks_cluster_health(tmp_path: Path) -> None:
    """The page's headline tracks the cluster's health, and the healthy page logs no script or CSP error."""
    settings = {"admin": {"address": "127.0.0.1:0"}}
    async with local_cluster(
        state_machine="tests.system.processes.ledger_machine:Ledger", settings=settings
    ) as cluster:
        pages = {name: (await ask_status(cluster.endpoint(name))).admin_address for name in cluster.nodes}
        leader = await cluster.leader()
        async with cluster.client() as client, trio.open_nursery() as nursery:

            async def keep_busy() -> None:
                while True:
                    await client.submit(b"a", timeout=20.0)
                    await trio.sleep(0.01)

            nursery.start_soon(keep_busy)
            complaints = await trio.to_thread.run_sync(watch, pages, leader, cluster, tmp_path)
            nursery.cancel_scope.cancel()
    assert complaints == []
