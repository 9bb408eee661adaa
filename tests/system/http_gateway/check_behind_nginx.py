"""Chromium uses two gateways behind nginx, under a path prefix. ``make web`` unpacks nginx and runs this file.

The nginx configuration is that of the manual, with other ports and file names. The page uses ``examples/watch.js``.
"""

import os
import socket
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from anyio.from_thread import BlockingPortal

from replog import LocalCluster, TlsOptions, local_cluster
from tests.certificates import cluster_certificates
from tests.polling import DEADLINE_S, wait_until
from tests.ports import reserved_ports
from tests.repository.pages.page_runner import ROOT, blocks
from tests.system.web.test_node_page import CHROMIUM

from .http_caller import gateway_process

if TYPE_CHECKING:
    from playwright.sync_api import BrowserContext, Page

pytestmark = [pytest.mark.processes, pytest.mark.timeout(900)]
NGINX = ROOT / ".venv" / "nginx"
GATEWAY_RULES = ROOT / "docs/reference/gateway-rules.md"
EXAMPLES = {block.kind: block.text for block in blocks(GATEWAY_RULES.read_text())}
TOKEN = "0123456789abcdef"
FLAGS = ["--no-proxy-server", "--host-resolver-rules=MAP *.example.com 127.0.0.1, MAP * ~NOTFOUND", "--disable-quic"]
MAIN_CONFIG = """
daemon off;
master_process off;
pid nginx.pid;
events {{}}
http {{
    access_log off;
    client_body_temp_path .;
    proxy_temp_path .;
    fastcgi_temp_path .;
    uwsgi_temp_path .;
    scgi_temp_path .;
    include replog.conf;
    server {{
        listen 127.0.0.1:{port} ssl;
        ssl_certificate {tls.certificate};
        ssl_certificate_key {tls.key};
        types {{ text/html html; text/javascript js; }}
        root pages;
    }}
}}
"""
PAGE = """<!doctype html><script type="module">import {watch} from "./watch.js"; window.watch = watch;</script>"""
HELPERS = """
window.follow = () => {
  const copy = {rows: {}, values: [], problems: 0, connections: 0};
  copy.apply = batch => {
    if (batch.reset) copy.rows = {};
    for (const {key, value} of batch.changes) copy.rows[key] = value;
    if (!batch.reset) copy.values.push(...batch.changes.map(change => change.value));
  };
  return copy;
};
window.call = async (api, method, body, headers) => {
  const options = {method: "POST", credentials: "include", body: JSON.stringify(body)};
  options.headers = {"content-type": "application/json", "idempotency-key": crypto.randomUUID(), ...headers};
  for (;;) {
    const response = await fetch(`${api}/call/${method}`, options);
    if (![502, 503, 504].includes(response.status)) return [response.status, await response.json()];
  }
};
"""
HEADERS = {
    "authorization": f"Bearer {TOKEN}",
    "traceparent": f"00-{'1' * 32}-{'2' * 16}-01",
    "baggage": "tenant=1",
    "sentry-trace": f"{'1' * 32}-{'2' * 16}",
}


class Site:
    """The gateways and nginx in front of a cluster, and the page of another origin."""

    def __init__(self, cluster: LocalCluster, folder: Path, stack: ExitStack) -> None:
        self._cluster, self._folder, self._stack = cluster, folder, stack
        *self._gateway_ports, self._api_port, self._page_port = reserved_ports(4)
        self.api = f"https://api.example.com:{self._api_port}/api"
        self.origin = f"https://app.example.com:{self._page_port}"
        self.gateways: list[subprocess.Popen[str]] = []
        self._tls = TlsOptions.in_folder(cluster_certificates(folder / "pki", "ab" * 16, nodes=1) / "n1")
        (folder / "tokens.toml").write_text(f'[page]\ntoken = "{TOKEN}"\nroles = ["read", "write"]\n')
        (folder / "pages").mkdir()
        (folder / "pages/index.html").write_text(PAGE)
        (folder / "pages/watch.js").write_text((ROOT / "examples/watch.js").read_text())

    def start_gateways(self) -> None:
        options = ["--tokens", str(self._folder / "tokens.toml"), "--behind-tls-proxy", "--timeout", "2"]
        options += ["--allow-host", "api.example.com", "--allow-origin", self.origin, "--allow-credentials"]
        starting = (gateway_process(self._cluster.endpoints, *options, port=port) for port in self._gateway_ports)
        self.gateways = [self._stack.enter_context(one)[0] for one in starting]

    @contextmanager
    def nginx(self, host: str = "$http_host") -> Iterator[None]:
        config = EXAMPLES["nginx"]
        for old, new in {
            "127.0.0.1:8080 ": f"127.0.0.1:{self._gateway_ports[0]} ",
            "127.0.0.1:8081 ": f"127.0.0.1:{self._gateway_ports[1]} ",
            "listen 443 ": f"listen 127.0.0.1:{self._api_port} ",
            "/etc/ssl/api.example.com.crt": str(self._tls.certificate),
            "/etc/ssl/api.example.com.key": str(self._tls.key),
            "$http_host": host,
        }.items():
            assert config.count(old) == 1, old
            config = config.replace(old, new)
        (self._folder / "replog.conf").write_text(config)
        (self._folder / "nginx.conf").write_text(MAIN_CONFIG.format(port=self._page_port, tls=self._tls))
        libraries = os.pathsep.join(map(str, NGINX.glob("**/lib/*-linux-gnu*")))
        command = [NGINX / "usr/sbin/nginx", "-p", self._folder, "-c", "nginx.conf", "-e", "stderr"]
        with subprocess.Popen(command, env={"LD_LIBRARY_PATH": libraries} if libraries else {}) as process:
            try:
                wait_until(lambda: process.poll() is not None or is_listening(self._page_port))
                assert process.poll() is None
                yield
            finally:
                process.kill()


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@pytest.fixture
def cluster(portal: BlockingPortal) -> Iterator[LocalCluster]:
    with portal.wrap_async_context_manager(local_cluster(state_machine="tests.unit.gateway.bank:Bank")) as cluster:
        yield cluster


@pytest.fixture
def site(cluster: LocalCluster, tmp_path: Path) -> Iterator[Site]:
    with ExitStack() as stack:
        site = Site(cluster, tmp_path, stack)
        site.start_gateways()
        yield site


@pytest.fixture
def context() -> Iterator[BrowserContext]:
    from playwright.sync_api import sync_playwright

    with sync_playwright() as driver:
        browser = driver.chromium.launch(executable_path=CHROMIUM, args=FLAGS)
        context = browser.new_context(ignore_https_errors=True, http_credentials={"username": "", "password": TOKEN})
        context.set_default_timeout(DEADLINE_S * 1000)
        context.add_init_script(HELPERS)
        yield context


def visit(context: BrowserContext, url: str) -> Page:
    page = context.new_page()
    page.goto(url)
    return page


def until(page: Page, expression: str) -> None:
    """Wait until an expression is true. ``wait_for_function`` would violate the console's Content Security Policy."""
    wait_until(lambda: page.wait_for_timeout(50) or page.evaluate(expression), expression)


def caller(page: Page, site: Site) -> Callable[..., list[Any]]:
    """Return a function that calls a method from ``page``, with one idempotency key until it has an outcome."""
    return lambda method, **body: page.evaluate("all => call(...all)", [site.api, method, body, HEADERS])


def test_streams_open_during_an_outage_and_survive_a_leader_kill_and_a_gateway_restart(
    portal: BlockingPortal, cluster: LocalCluster, site: Site, context: BrowserContext
) -> None:
    def count_to(number: int) -> None:
        assert call("count", name="other")[0] == 200
        assert call("count", name="tea") == [200, number]
        for page in (app, console):
            until(page, f"JSON.stringify(copy.rows) === '{{\"tea\":{number}}}'")

    def kill(name: str) -> None:
        cluster.kill(name)
        portal.call(cluster.wait_ended, name)

    with site.nginx():
        for name in ("n1", "n2"):
            kill(name)
        app, console = visit(context, site.origin), visit(context, f"{site.api}/console/table?name=counts")
        call, url = caller(app, site), f"{site.api}/watch/counts?key=tea"
        assert console.inner_text("#live") == "Not live: retrying"
        assert console.evaluate("fetch('../readyz').then(response => response.status)") == 503
        app.evaluate("([url, token]) => void watch(url, token, (window.copy = follow()).apply)", [url, TOKEN])
        console.evaluate(
            """url => {
              const copy = window.copy = follow(), source = new EventSource(url, {withCredentials: true});
              source.onmessage = event => copy.apply(JSON.parse(event.data));
              source.onopen = () => copy.connections++;
              source.addEventListener("problem", () => copy.problems++);
            }""",
            url,
        )
        until(console, "copy.problems > 1")

        for name in ("n1", "n2"):
            portal.call(partial(cluster.start, name, timeout_s=2 * DEADLINE_S))
        count_to(1)
        console.get_by_role("link", name="tea", exact=True).wait_for()
        console.get_by_text("Live", exact=True).wait_for()
        until(console, "fetch('../readyz').then(response => response.ok)")

        kill(portal.call(partial(cluster.leader, timeout_s=DEADLINE_S)))
        count_to(2)

        site.gateways[0].kill()
        site.gateways[0].wait()
        count_to(3)

        site.gateways[1].terminate()
        site.gateways[1].wait(DEADLINE_S)
        until(console, f"copy.connections > {console.evaluate('copy.connections') + 1}")  # nginx answers alone
        site.start_gateways()
        count_to(4)
        for page in (app, console):
            values = page.evaluate("copy.values")
            assert values == sorted(set(values))


def test_calls_and_the_console_work_under_the_prefix(site: Site, context: BrowserContext) -> None:
    with site.nginx():
        app = visit(context, site.origin)
        call = caller(app, site)
        assert call("count", name="tea") == [200, 1]
        assert call("withdraw", cents=1)[1]["name"] == "Overdrawn"
        refused = "url => watch(url, 'wrong', () => {}).catch(error => JSON.parse(error.message).status)"
        assert app.evaluate(refused, f"{site.api}/watch/counts") == 401

        app.evaluate(
            """([url, token]) => {
              window.copies = Array.from({length: 8}, follow);
              copies.forEach(copy => watch(url, token, copy.apply));
            }""",
            [f"{site.api}/watch/counts", TOKEN],
        )
        until(app, "copies.every(copy => copy.rows.tea === 1)")
        assert call("count", name="tea") == [200, 2]  # with HTTP/1.1, six streams would block this

        console = visit(context, site.api)
        assert console.url == f"{site.api}/console/"
        server = """async url => new URL((await (await fetch(url)).json()).servers[0].url, url).href"""
        assert console.evaluate(server, f"{site.api}/openapi.json") == f"{site.api}/"

    for number, host in enumerate(["$http_host", "$host", "127.0.0.1"], 1):
        with site.nginx(host):
            console.goto(f"{site.api}/console/method?name=count")
            console.get_by_label("name").fill("jam")
            console.get_by_role("button", name="Run").click()
            console.locator("#outcome").wait_for()
            while console.get_attribute("#outcome", "data-kind") != "done":  # a busy machine can exceed the timeout
                assert console.inner_text("#outcome h2").startswith(("The cluster cannot", "The command may"))
                console.evaluate("document.getElementById('outcome').hidden = true")
                console.get_by_role("button", name="Run").click()
                console.locator("#outcome").wait_for()
            assert console.inner_text("#outcome pre") == str(number)
