"""Sign-in: rate limits, normalized account names and sessions."""

import unicodedata
from collections import Counter
from pathlib import Path

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from shop_sm.commands import SignUp
from shop_sm.model.validation import normalize_name
from shop_sm.web.services.authentication import ATTEMPTS_MAX
from tests.unit.shop_sm.shop_under_test import ShopUnderTest

from .asgi_clients import PASSWORD, QUICK, ShopSite, open_site


async def test_the_login_rate_limit_holds_for_concurrent_attempts(site: ShopSite) -> None:
    """The login rate limit also holds for forty concurrent wrong passwords."""
    await site.customer()
    statuses: Counter[int] = Counter()

    async def guess(number: int) -> None:
        login = {"name": "Ann", "password": f"a guess {number}"}
        statuses[(await site.visit().send("POST", "/api/sessions", json=login)).status] += 1

    async with trio.open_nursery() as nursery:
        for number in range(40):
            nursery.start_soon(guess, number)
    assert statuses[401] <= ATTEMPTS_MAX + 1  # two passwords are hashed concurrently
    assert statuses[429] == 40 - statuses[401]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("stranger", "owner", "status"),
    [
        ("192.0.2.1", "192.0.2.2", 201),
        ("192.0.2.1", "::ffff:192.0.2.1", 429),
        ("2001:db8::1", "2001:db8:0:1::1", 201),
        ("2001:db8::1", "2001:db8::2", 429),
    ],
)
async def test_failed_logins_from_another_network_do_not_lock_out_the_owner(
    site: ShopSite, stranger: str, owner: str, status: int
) -> None:
    """Failed logins are counted per client network, so they do not lock out the owner on another network."""
    await site.customer()
    guesser, ann = site.visit(), site.visit()
    guesser.address, ann.address = stranger, owner
    for _ in range(ATTEMPTS_MAX + 1):
        answer = await guesser.send("POST", "/api/sessions", json={"name": "Ann", "password": "wrong horse"})
    assert answer.status == 429
    assert (await ann.send("POST", "/api/sessions", json={"name": "Ann", "password": PASSWORD})).status == status


@pytest.mark.slow
async def test_failed_logins_are_limited_per_account_across_networks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Besides the limit per network, each account name has a limit on failed logins from all networks together."""
    monkeypatch.setattr("shop_sm.web.services.authentication.ATTEMPTS_FROM_ANYWHERE_MAX", 20)
    site = await open_site(tmp_path)
    statuses = []
    for number in range(30):
        guesser = site.visit()
        guesser.address = f"192.0.2.{number}"
        login = {"name": "Ann", "password": f"a guess {number}"}
        statuses.append((await guesser.send("POST", "/api/sessions", json=login)).status)
    assert statuses == [401] * 20 + [429] * 10


async def test_nfc_and_nfd_credentials_log_in_to_the_same_account(site: ShopSite) -> None:
    """The composed (NFC) and decomposed (NFD) forms of a name and password log in to the same account."""
    pieces = {
        "name": unicodedata.normalize("NFD", "Zo\u00e9"),
        "password": unicodedata.normalize("NFD", "caf\u00e9 noir"),
    }
    composed = {name: unicodedata.normalize("NFC", text) for name, text in pieces.items()}
    assert pieces != composed
    made = await site.visit().send("POST", "/api/customers", json=pieces)
    for login in (pieces, composed):
        found = await site.visit().send("POST", "/api/sessions", json=login)
        assert found.json["customer"] == made.json["customer"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "name",
    ["Ann\u200b", " Ann\n", "A\0nn", "\uff21nn", "An\u034fn", "\u202eAnn", "Ann\u3164", "A\ufe0fnn", "Ann\u2800"],
)
async def test_a_name_that_normalizes_to_an_existing_name_is_refused(site: ShopSite, name: str) -> None:
    """A name that normalizes to an existing name is refused at sign-up, and finds the existing account at login."""
    ann = await site.visit().send("POST", "/api/customers", json={"name": "Ann", "password": PASSWORD})
    other = await site.visit().send("POST", "/api/customers", json={"name": name, "password": "another horse"})
    assert (other.status, other.json["code"]) == (409, "NameTaken")
    found = await site.visit().send("POST", "/api/sessions", json={"name": name, "password": PASSWORD})
    assert found.json["customer"] == ann.json["customer"]


@pytest.mark.parametrize("name", [" ", "\u200b", "\0", "\u3164 \u2800"])
async def test_a_name_without_a_visible_character_is_refused(site: ShopSite, name: str) -> None:
    """Sign-up refuses a name that has no visible character."""
    answer = await site.visit().send("POST", "/api/customers", json={"name": name, "password": PASSWORD})
    assert (answer.status, answer.json["code"]) == (422, "InvalidField")


async def test_an_account_with_an_unnormalized_name_can_still_log_in(site: ShopSite) -> None:
    """An account whose name was stored without normalization can still log in with that name."""
    site.log.shop.do(SignUp("c-1", "Ann  \uff21", QUICK.hash(PASSWORD)))
    found = await site.visit().send("POST", "/api/sessions", json={"name": "Ann  \uff21", "password": PASSWORD})
    assert found.json["customer"] == "c-1"


@pytest.mark.slow
@given(st.text())
def test_name_normalization_is_idempotent(name: str) -> None:
    """Name normalization is idempotent."""
    assert normalize_name(normalize_name(name)) == normalize_name(name)


@pytest.mark.slow
async def test_a_new_session_is_valid_despite_a_lagging_replica(
    site: ShopSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A new customer's session is valid even if stale reads go to a replica that has not applied the sign-up."""
    behind, query = ShopUnderTest(), site.log.query

    async def lagging(request: bytes, *, consistency: str, timeout: float) -> bytes:  # noqa: ASYNC109 - as the client's
        if consistency == "stale":
            return behind.applier.query(request)
        return await query(request, consistency=consistency, timeout=timeout)

    monkeypatch.setattr(site.log, "query", lagging)
    visit = site.visit()
    await visit.post("/sign-in", name="Ann", password=PASSWORD, new="yes", next="/orders")
    assert (await visit.get("/orders")).status == 200


@pytest.mark.slow
async def test_logging_out_everywhere_ends_sessions_on_other_devices(site: ShopSite) -> None:
    """The account page's button to log out everywhere ends the sessions on other devices."""
    ann = await site.customer()
    telephone = site.visit()
    telephone.cookies = dict(ann.cookies)
    assert 'name="everywhere"' in (await ann.get("/account")).text
    await ann.post("/sign-out", everywhere="yes")
    assert (await telephone.get("/orders")).location == "/sign-in?next=/orders"


@pytest.mark.slow
@pytest.mark.parametrize("field", ["name", "password"])
@pytest.mark.parametrize("button", [{}, {"new": "yes"}])
async def test_overlong_credentials_are_rejected_before_normalization(
    site: ShopSite, monkeypatch: pytest.MonkeyPatch, field: str, button: dict[str, str]
) -> None:
    """An over-long name or password is rejected before Unicode normalization.

    Sorting thousands of combining marks takes seconds, which would block the process for all other requests.
    """
    lengths: list[int] = []

    def watched(text: str) -> str:
        lengths.append(len(text))
        return text

    for function in ("normalize_name", "normalize_text"):
        monkeypatch.setattr(f"shop_sm.web.services.authentication.{function}", watched)
    form = {"name": "Ann", "password": PASSWORD} | {field: "a" + "\u0300\u0316" * 4_000} | button
    answer = await site.visit().post("/sign-in", **form)
    assert (answer.status, f"A {field} has at most 200 characters" in answer.words) == (422, True)
    assert max(lengths, default=0) <= 200


async def test_signing_up_with_a_taken_name_suggests_logging_in(site: ShopSite) -> None:
    """Signing up with a taken name suggests logging in or choosing another name, as the user may own the account."""
    await site.customer()
    page = await site.visit().post("/sign-in", name="Ann", password="something else", new="yes", next="/")
    assert page.status == 409
    assert "already exists. Log in, or choose a different name" in page.words
