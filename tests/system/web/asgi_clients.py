"""Test clients that call the ASGI application directly, without a browser or socket.

The shop runs on one in-memory replica that can be made to lose replies (``tests/unit/shop_sm/memory_log.py``).
"""

import html
import json
import re
from dataclasses import dataclass, field
from http.cookies import SimpleCookie
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlencode, urlsplit

import anyio
from argon2 import PasswordHasher
from starlette.types import ASGIApp

from replog.apply.deploys.versions import NEWEST_CLUSTER_VERSION
from replog.apply.submission_format import ActivateCluster
from shop_sm.commands import SignUp, encode_command
from shop_sm.web.api.dispatch import Service
from shop_sm.web.app import web_app
from shop_sm.web.services.authentication import Authenticator
from shop_sm.web.services.change_feed_follower import Feed
from shop_sm.web.services.demo_catalogue import load_demo_catalogue
from shop_sm.web.services.payments import PaymentProvider, TestProvider
from shop_sm.web.services.retrying_client import RetryingShop
from shop_sm.web.services.shop_version import ShopVersion
from tests.unit.shop_sm.memory_log import MemoryLog
from tests.unit.shop_sm.shop_under_test import ShopUnderTest

QUICK = PasswordHasher(time_cost=1, memory_cost=8, parallelism=1)
PASSWORD = "correct horse"


@dataclass
class Answer:
    """An HTTP response. ``location`` is the target of a redirect."""

    status: int
    headers: dict[str, str]
    body: bytes

    @property
    def json(self) -> Any:
        return json.loads(self.body)

    @property
    def text(self) -> str:
        return self.body.decode()

    @property
    def words(self) -> str:
        """Return the text of the page's main element, without markup and with x for the multiplication sign."""
        main = self.text.partition("<main")[2].partition(">")[2].partition("</main>")[0]
        plain = html.unescape(re.sub(r"<[^>]+>", " ", main)).replace("\u00d7", "x")
        return re.sub(r"\s+", " ", plain).strip()

    @property
    def location(self) -> str:
        return self.headers["location"]

    def fields(self, action: str) -> dict[str, str]:
        """Return the prefilled fields of the form that submits to ``action``."""
        if button := re.search(rf'form="([^"]*)" formaction="{re.escape(action)}"', self.text):
            start = rf'<form[^>]*id="{button[1]}"'
        else:
            start = rf'<form[^>]*action="{re.escape(action)}"'
        form = re.search(f"{start}.*?</form>", self.text, re.DOTALL)
        assert form, f"no form to {action}"
        inputs = [one for one in re.findall(r"<input[^>]*>", form.group()) if " disabled" not in one]
        inputs = [one for one in inputs if 'type="radio"' not in one or " checked" in one]
        pairs = [(re.search(r'name="([^"]*)"', one), re.search(r'value="([^"]*)"', one)) for one in inputs]
        return {name.group(1): html.unescape(value.group(1)) if value else "" for name, value in pairs if name}


@dataclass
class FakeBrowser:
    """A simulated browser with its own cookies."""

    app: ASGIApp
    cookies: dict[str, str] = field(default_factory=dict)
    headers: dict[str, str] = field(default_factory=dict)
    address: str = "192.0.2.1"

    async def send(
        self,
        method: str,
        url: str,
        *,
        json: Any = None,
        form: dict[str, str] | None = None,
        raw: bytes = b"",
        is_whole: bool = True,
        **headers: str,
    ) -> Answer:
        """Send a request. Underscores in header names become hyphens. An incomplete request ends in a disconnect."""
        sent = {"host": "shop.test", "sec-fetch-site": "same-origin"} | self.headers
        if json is not None:
            raw = _json(json)
            sent["content-type"] = "application/json"
        if form is not None:
            raw = urlencode(form).encode()
            sent["content-type"] = "application/x-www-form-urlencoded"
        sent |= {name.replace("_", "-"): value for name, value in headers.items()}
        if self.cookies:
            sent["cookie"] = "; ".join(f"{name}={value}" for name, value in self.cookies.items())
        messages: list[dict[str, Any]] = []

        parts = [{"type": "http.request", "body": raw, "more_body": not is_whole}, {"type": "http.disconnect"}]

        async def receive() -> dict[str, Any]:
            if is_whole and len(parts) == 1:
                await anyio.sleep_forever()  # a browser stays connected until it has the whole response
            return parts.pop(0)

        async def send(message: Any) -> None:
            messages.append(message)

        await self.app(_scope(method, url, sent) | {"client": (self.address, 1)}, receive, send)
        found = {}
        for name, value in messages[0]["headers"]:
            if name == b"set-cookie":
                self._keep(value.decode())
            found[name.decode()] = value.decode()
        return Answer(messages[0]["status"], found, b"".join(one.get("body", b"") for one in messages[1:]))

    def _keep(self, text: str) -> None:
        for name, morsel in SimpleCookie(text).items():
            self.cookies.pop(name, None)
            if morsel.value:
                self.cookies[name] = morsel.value

    async def get(self, url: str) -> Answer:
        return await self.send("GET", url)

    async def post(self, url: str, **form: str) -> Answer:
        """Submit a form as a browser without JavaScript would."""
        return await self.send("POST", url, form=form)


def _json(value: Any) -> bytes:
    return json.dumps(value).encode()


def _scope(method: str, url: str, headers: dict[str, str]) -> dict[str, Any]:
    parts = urlsplit(url)
    return {
        "type": "http",
        "method": method,
        "path": unquote(parts.path),
        "raw_path": parts.path.encode(),
        "query_string": parts.query.encode(),
        "headers": [
            (name.lower().encode(), line.encode("latin-1"))
            for name, value in headers.items()
            for line in value.split("\n")  # a value with several lines becomes a repeated header
        ],
        "server": ("shop.test", 80),
        "scheme": "http",
        "root_path": "",
        "http_version": "1.1",
    }


@dataclass
class ShopSite:
    """A test shop and its web application, with a merchant account and a stocked catalogue."""

    log: MemoryLog
    app: ASGIApp
    ledger: Path
    feed: Feed

    def visit(self) -> FakeBrowser:
        return FakeBrowser(self.app)

    async def customer(self, name: str = "Ann") -> FakeBrowser:
        """Create an account and return a client with its API token and session cookie."""
        visit = self.visit()
        answer = await visit.send("POST", "/api/customers", json={"name": name, "password": PASSWORD})
        assert answer.status == 201, answer.text
        visit.cookies["session"] = answer.json["token"]
        visit.headers["authorization"] = f"Bearer {answer.json['token']}"
        return visit

    async def merchant(self) -> FakeBrowser:
        self.log.shop.do_bytes(encode_command(SignUp("m-1", "merchant", QUICK.hash(PASSWORD), is_merchant=True)))
        visit = self.visit()
        answer = await visit.send("POST", "/api/sessions", json={"name": "merchant", "password": PASSWORD})
        visit.cookies["session"] = answer.json["token"]
        visit.headers["authorization"] = f"Bearer {answer.json['token']}"
        return visit

    def payments(self, what: str = "captured") -> set[str]:
        """Return the payment references for which the provider recorded the operation ``what``."""
        lines = self.ledger.read_text().splitlines() if self.ledger.exists() else []
        return {one["reference"] for one in map(json.loads, lines) if one["what"] == what}


async def open_site(
    folder: Path, trouble: float = 0.0, provider: PaymentProvider | None = None, version: int = 2
) -> ShopSite:
    log = MemoryLog(ShopUnderTest(version=version))
    if version == 1:  # as its leader does
        log.shop.apply(ActivateCluster(NEWEST_CLUSTER_VERSION))
    shop = RetryingShop(log)
    await load_demo_catalogue(shop)
    log.trouble = trouble
    ledger = folder / "payments.jsonl"
    provider = provider or TestProvider(ledger)
    authenticator = Authenticator(shop, "a secret of this test")
    authenticator.hasher = QUICK
    feed = Feed(shop, provider)
    return ShopSite(
        log, web_app(Service(shop, authenticator, provider, ShopVersion(version)), feed, is_https=False), ledger, feed
    )
