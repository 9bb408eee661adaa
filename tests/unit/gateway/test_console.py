"""The console's pages, rendered from a ``Sandbox``. ``tests/system/web/test_console.py`` runs them in a browser."""

import asyncio
import html
import re
from collections.abc import Mapping
from contextlib import nullcontext
from datetime import timedelta
from typing import Any, NamedTuple

import pytest

import replog
from replog.gateway import Caller, Gateway
from replog.recipes import KV, Job, Queue
from replog.testing import Sandbox
from tests.unit.service.test_parked_timers import with_parked

from .console_service import MARKUP, Billing, fill

PAGES = [
    *("", "table?name=invoices", "table?name=visits", "table?name=mail.jobs", "row?table=invoices&key=3"),
    *("logs", "queues", "jobs?queue=mail", "locks", "timers", "methods", "method?name=bill"),
]


class Page(NamedTuple):
    status: int
    headers: dict[str, str]
    html: str

    @property
    def rows(self) -> list[list[str]]:
        """The text of the cells of each row."""
        rows = re.findall(r"<tr data-key.*?</tr>", self.html, re.DOTALL)
        cells = (re.findall(r"<t[hd].*?</t[hd]>", row, re.DOTALL) for row in rows)
        return [[html.unescape(re.sub("<[^>]*>", "", cell)) for cell in row] for row in cells]

    def links(self, start: str) -> list[str]:
        return list(map(html.unescape, re.findall(f'href="({re.escape(start)}[^"]*)"', self.html)))


class Site:
    """A gateway whose client is a sandbox. The header ``user`` has the caller's roles."""

    def __init__(self) -> None:
        self.sandbox, self.is_down = Sandbox(Billing()), False
        fill(self.sandbox.call)
        self._gateway = Gateway(
            ["127.0.0.1:1"],
            authenticate=lambda r: Caller(MARKUP, r.headers["user"].split()) if r.headers["user"] else None,
        )
        self._gateway._connection._connect = lambda: nullcontext(self)

    async def query(self, request: bytes, **_options: object) -> bytes:
        if self.is_down:
            raise replog.Unavailable("no leader")
        return self.sandbox.query(request)

    def get(self, page: str, headers: Mapping[str, str] = {}, *, folder: str = "/console/", verb: str = "GET") -> Page:
        path, _, query = (folder + page).partition("?")
        given = {"host": "localhost", "user": "read write", "accept": "text/html", **headers}
        scope = {"type": "http", "method": verb, "path": path, "query_string": query.encode()}
        sent: list[Any] = []

        async def send(message: Any) -> None:
            sent.append(message)

        asyncio.run(
            self._gateway({**scope, "headers": [(k.encode(), v.encode()) for k, v in given.items()]}, None, send)
        )
        return Page(
            sent[0]["status"], {k.decode(): v.decode() for k, v in sent[0]["headers"]}, sent[1]["body"].decode()
        )


@pytest.fixture(scope="module")
def site() -> Site:
    return Site()


@pytest.mark.slow
@pytest.mark.parametrize("page", PAGES)
def test_a_page_escapes_every_text_and_needs_nothing_from_elsewhere(site: Site, page: str) -> None:
    found = site.get(page)
    assert (found.status, found.headers["content-security-policy"].startswith("default-src 'none'")) == (200, True)
    assert not re.search('<img src=x|<script>|<b>later|\u202e|\x1b|(href|src)="(/|http)', found.html)


@pytest.mark.parametrize("page", PAGES)
def test_a_page_has_the_checks_of_the_gateway(site: Site, page: str) -> None:
    refused = [{"user": ""}, {"user": "write"}, {"host": "other.example"}, {"origin": "https://other.example"}]
    pages = [site.get(page, headers) for headers in refused]
    assert [one.status for one in pages] == [401, 403, 421, 403]
    assert not any("Billing" in one.html for one in pages)
    assert site.get(page, verb="POST").status == 405


def test_the_root_leads_to_the_console(site: Site) -> None:
    assert [site.get("", folder=path).headers["location"] for path in ("/", "/console")] == ["console/"] * 2


@pytest.mark.slow
def test_names_with_an_underscore_are_not_reachable(site: Site) -> None:
    assert not re.search(
        "_secrets|_audits|_prepare", "".join(site.get(page).html for page in ("", "queues", "methods"))
    )
    hidden = ["table?name=_secrets", "row?table=_secrets&key=password", "jobs?queue=_audits", "method?name=_prepare"]
    assert [site.get(page).status for page in hidden] == [404] * 4


@pytest.mark.slow
def test_a_table_is_paged_and_filtered(site: Site) -> None:
    first = site.get("table?name=invoices")
    assert first.rows[0] == ["1", "Ann Okafor", "open", "2030-01-31", '[{"product": "Green tea", "price": "4.50"}]']
    (following,) = first.links("table?name=invoices&amp;after")
    assert [row[0] for row in first.rows + site.get(following).rows] == [str(number) for number in range(1, 61)]
    assert [row[0] for row in site.get("table?name=invoices&match=start&find=59&order=down").rows] == ["60", "59"]
    by_index = site.get("table?name=invoices&index=by_customer&match=prefix&find=Bj")
    assert [row[1] for row in by_index.rows] == ["Björn Lund"] * 10


@pytest.mark.slow
def test_every_key_links_to_its_row(site: Site) -> None:
    links = site.get("table?name=visits").links("row?")
    assert ['data-key="row">1<' in site.get(link).html for link in links] == [True] * 4


@pytest.mark.slow
@pytest.mark.parametrize(
    "page",
    [
        "table?name=invoices&find=%3Cscript%3E",
        "table?name=invoices&after=%3Cscript%3E",
        "table?name=invoices&index=%3Cscript%3E",
        "row?table=invoices&key=%ff%00",
        "jobs?queue=mail&state=%3Cscript%3E",
        "timers?after=zz",
        "timers?after=" + "00" * 1000,
        "locks?part=locks&after=00",
    ],
)
def test_bad_input_gets_a_page_that_says_so(site: Site, page: str) -> None:
    found = site.get(page)
    assert (found.status, 'role="alert"' in found.html, "<script>" in found.html) == (400, True, False)


def test_a_parameter_cannot_become_an_argument_of_a_template(site: Site) -> None:
    assert site.get("table?name=invoices&page=x&self=y&status=500").status == 200


@pytest.mark.slow
def test_jobs_are_listed_by_state(site: Site) -> None:
    values = {state: [row[2] for row in site.get(f"jobs?queue=mail&state={state}").rows] for state in ("ready", "dead")}
    assert values == {"ready": ["released", MARKUP], "dead": ["bounced"]}
    assert [row[1] for row in site.get("jobs?queue=mail&state=delayed").rows] == ["delayed priority -7"]
    assert re.findall(r"<b>(\d+)</b> (\w+)", site.get("queues").html) == [
        *(("2", "ready"), ("1", "delayed"), ("1", "taken"), ("1", "dead"))
    ]


@pytest.mark.slow
def test_the_page_of_a_queue_with_dead_jobs_leads_to_the_bulk_commands(site: Site) -> None:
    for method in ("requeue_dead", "discard_dead"):
        (link,) = site.get("jobs?queue=mail").links(f"method?name=mail.{method}")
        assert site.get(link).status == 200


@pytest.mark.slow
def test_a_job_shows_the_exception_of_its_handler() -> None:
    class App(replog.Service):
        mail = Queue[str]()

        @mail.on_done
        def sent(self, job: Job[str]) -> None:
            raise ValueError(job.value)

    site = Site()
    site.sandbox = Sandbox(App())
    site.sandbox.call(App.mail.push, "<b>")
    site.sandbox.call(App.mail.ack, 1, site.sandbox.call(App.mail.take).attempt)
    page = site.get("jobs?queue=mail")
    assert (page.rows[0][-1], "ValueError: <b>" in page.html) == ("on_done raised ValueError: <b>", False)


def test_a_lock_shows_its_holder_lease_and_waiters(site: Site) -> None:
    assert site.get("locks").rows[1] == [
        "nightly report",
        "web-1.example.com",
        "web-1",
        "2",
        "2030-01-01 01:00:00",
        "2",
    ]


def test_timers_show_their_calls_and_failures(site: Site) -> None:
    rows = site.get("timers").rows
    assert ["pay", "2030-01-01 01:00:00", '{"number": 1, "note": "Ann Okafor"}'] in [row[:3] for row in rows]
    assert (rows[-1][0], MARKUP in rows[-1][3]) == ("pay", True)


@pytest.mark.slow
def test_a_form_has_an_input_that_fits_each_parameter(site: Site) -> None:
    pages = [site.get(f"method?name={name}").html for name in ("bill", "describe")]
    assert dict(re.findall(r'data-name="(\w+)" data-kind="(\w+)"', "".join(pages))) == {
        "number": "number",
        "customer": "text",
        "lines": "json",
        "due": "text",
        "status": "choice",
        "count": "number",
        "ratio": "number",
        "is_final": "choice",
        "extra": "json",
    }
    assert {site.get(link).status for link in site.get("methods").links("method?")} == {200}


def test_a_form_hides_what_is_typed_for_a_secret(site: Site) -> None:
    page = site.get("method?name=is_valid").html
    assert re.findall(r'<input id="field-(\d)" type="password"', page) == ["2", "3"]


def test_a_page_says_when_the_cluster_is_down(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(site, "is_down", True)
    found = site.get("timers")
    assert (found.status, "no leader" in found.html, "<main data-live>" in found.html) == (503, True, True)


@pytest.mark.slow
def test_a_table_with_an_underscore_is_hidden_whatever_its_stored_name() -> None:
    class Vault(replog.Part):
        _codes = replog.Table[str, str](name="codes")

    class Office(replog.Service):
        _pins = replog.Table[str, str](name="pins")
        desks = replog.Table[str, str]()
        _alias = desks
        vault = Vault()

    site = Site()
    site.sandbox = Sandbox(Office())
    assert [row[0] for row in site.get("").rows] == ["desks"]
    pages = ("table?name=pins", "row?table=pins&key=a", "table?name=vault.codes")
    assert [site.get(page).status for page in pages] == [404, 404, 404]


def test_the_timers_of_a_hidden_part_show_neither_arguments_nor_errors() -> None:
    class Office(replog.Service):
        _logins = KV[str](name="logins")

        @replog.command
        def log_in(self, token: str) -> None:
            self._logins.put(token, "ann", timedelta(hours=1))
            self.after(timedelta(hours=1), self._logins.delete, token)
            self.after(timedelta(0), self._audit, token)

        @replog.command
        def _audit(self, token: str) -> None:
            raise KeyError(token)

    site = Site()
    site.sandbox = Sandbox(Office())
    site.sandbox.call(Office.log_in, "secret")
    site.sandbox.advance(timedelta(seconds=1))
    page = site.get("timers")
    assert (len(page.rows), "secret" in page.html) == (4, False)  # the failed one is also parked


@pytest.mark.slow
def test_the_pages_of_the_parked_timers_show_each_one_once() -> None:
    site = Site()
    site.sandbox = with_parked(*map(str, range(120)))
    ids = []
    link = "timers"
    while link:
        page = site.get(link.removesuffix("#parked"))
        ids += [row[-1] for row in page.rows if len(row) == 5]
        link = "".join(map(html.unescape, re.findall(r'rel="next" href="([^"]*)"', page.html)))
    assert (len(ids), len(set(ids))) == (120, 120)


def test_a_parked_timer_of_a_hidden_method_stays_hidden_once_the_method_is_gone() -> None:
    class Before(replog.Service):
        @replog.command
        def log_in(self, token: str) -> None:
            self.after(timedelta(0), self._audit, token)

        @replog.command(name="audit", internal=True)
        def _audit(self, token: str) -> None:
            raise KeyError(token)

    class After(replog.Service, version=2, min_version=1, previous=Before):
        pass

    site = Site()
    site.sandbox = Sandbox(Before())
    site.sandbox.call(Before.log_in, "secret")
    site.sandbox.advance(timedelta(seconds=1))
    assert "secret" not in site.get("timers").html
    site.sandbox.upgrade(After())
    page = site.get("timers")
    assert (len(page.rows), "secret" in page.html) == (2, False)


@pytest.mark.slow
def test_the_logs_have_their_positions_and_lead_to_their_newest_records(site: Site) -> None:
    page = site.get("logs")
    assert page.rows == [["events", "3", "2", "4", "3", "0"], ["refunds", "0", "none", "0", "none", "none"]]
    assert site.get(page.links("table")[0]).rows[0][:2] == ["4", "paid"]
