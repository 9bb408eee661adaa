"""The JSON API: idempotency keys, access to a customer's own orders, and errors as problem documents."""

from typing import Any

import pytest

from replog.errors import Unavailable
from tests.unit.shop_sm.memory_log import Receipt

from .asgi_clients import FakeBrowser, ShopSite

TEA = {"lines": [{"sku": "sencha", "quantity": 2}]}


@pytest.mark.slow
async def test_an_idempotency_key_places_one_order(site: ShopSite) -> None:
    """A retry with the same idempotency key returns the original response.

    The same key with another body is refused, and a request without a key places a new order.
    """
    ann = await site.customer()
    first = await ann.send("POST", "/api/orders", json=TEA, idempotency_key="k-1")
    assert first.status == 201
    again = await ann.send("POST", "/api/orders", json=TEA, idempotency_key="k-1")
    assert (again.status, again.json, again.location) == (201, first.json, first.location)
    other = await ann.send("POST", "/api/orders", json=TEA | {"ship_to": "Rome"}, idempotency_key="k-1")
    assert (other.status, other.json["code"]) == (422, "KeyReused")
    assert (await ann.send("POST", "/api/orders", json=TEA)).json["order"] != first.json["order"]
    assert len((await ann.get("/api/orders")).json["orders"]) == 2


@pytest.mark.slow
async def test_an_order_from_cart_to_delivery(site: ShopSite) -> None:
    """The customer pays the cart's total once, and only a merchant can ship the order."""
    ann, merchant = await site.customer(), await site.merchant()
    cart = (await ann.send("PUT", "/api/cart/sencha", json={"quantity": 2})).json
    placed = await ann.send("POST", "/api/orders", json=TEA | {"total_minor": cart["total_minor"]})
    assert placed.json["total_minor"] == cart["total_minor"] == 3046 + 583
    where = placed.location
    assert (await ann.send("POST", f"{where}/payment", json={"card": "4000 0000 0000 0002"})).json[
        "code"
    ] == "CardDeclined"
    card = {"card": "4000 0000 0000 0119", "attempt": "2"}
    assert (await ann.send("POST", f"{where}/payment", json=card)).json["status"] == "paid"
    assert (await ann.send("POST", f"{where}/payment", json=card)).json["status"] == "paid"
    assert site.payments() == {f"{placed.json['order']}~2-{cart['total_minor']:x}"}
    assert (await ann.send("POST", f"{where}/shipment")).status == 403
    assert (await merchant.send("POST", f"{where}/shipment")).json["status"] == "shipped"
    assert (await merchant.send("POST", f"{where}/delivery")).json["status"] == "delivered"
    late = await ann.send("POST", f"{where}/cancellation", json={})
    assert (late.status, late.json["code"]) == (409, "TransitionRefused")


async def test_another_customers_order_returns_404(site: ShopSite) -> None:
    """Reading, paying or cancelling another customer's order returns 404, as if the order did not exist."""
    ann, eve = await site.customer(), await site.customer("Eve")
    where = (await ann.send("POST", "/api/orders", json=TEA)).location
    for method, url, body in [
        ("GET", where, None),
        ("POST", f"{where}/payment", {"card": "4242424242424242"}),
        ("POST", f"{where}/cancellation", {}),
    ]:
        answer = await eve.send(method, url, json=body)
        assert (answer.status, answer.json["code"]) == (404, "NotFound"), url
    assert (await eve.get("/api/orders")).json["orders"] == []
    assert (await eve.get("/api/orders?status=paid")).status == 403
    assert (await site.visit().get(where)).status == 401


async def test_a_matching_etag_returns_304(site: ShopSite) -> None:
    """A matching ``If-None-Match`` returns 304, and the product's ETag changes with its stock."""
    ann = await site.customer()
    tag = (await ann.get("/api/products/sencha")).headers["etag"]
    unchanged = await ann.send("GET", "/api/products/sencha", if_none_match=tag)
    assert (unchanged.status, unchanged.body, unchanged.headers) == (304, b"", {"etag": tag})
    for known in (f'"0.0", W/{tag}', "*"):  # a proxy that compresses responses makes the ETag weak
        assert (await ann.send("GET", "/api/products/sencha", if_none_match=known)).status == 304
    await ann.send("POST", "/api/orders", json=TEA)
    assert (await ann.send("GET", "/api/products/sencha", if_none_match=tag)).status == 200


async def test_pagination_returns_every_product_once_in_order(site: ShopSite) -> None:
    """Paging with ``after`` returns every product once, in order."""
    visit, after, found = site.visit(), "", []
    while True:
        page = (await visit.get(f"/api/products?limit=3&after={after}")).json
        found += [one["sku"] for one in page["products"]]
        after = page["next"]
        if not after:
            break
    assert found == sorted(set(found))
    assert len(found) == 15


async def test_logging_out_everywhere_invalidates_every_token(site: ShopSite) -> None:
    """``DELETE /api/sessions`` also invalidates the token of a second device."""
    ann = await site.customer()
    other = site.visit()
    login = await other.send("POST", "/api/sessions", json={"name": "Ann", "password": "correct horse"})
    other.headers["authorization"] = f"Bearer {login.json['token']}"
    assert (await other.get("/api/cart")).status == 200
    await ann.send("DELETE", "/api/sessions")
    assert (await other.get("/api/cart")).status == 401


async def test_failed_logins_are_rate_limited(site: ShopSite) -> None:
    """An unknown name and a wrong password get the same response, and the eleventh failed login gets 429."""
    await site.customer()
    visit = site.visit()
    wrong = {"name": "Ann", "password": "wrong horse"}
    texts = {(await visit.send("POST", "/api/sessions", json=wrong | {"name": name})).text for name in ("Ann", "Bob")}
    assert len(texts) == 1
    answers = [await visit.send("POST", "/api/sessions", json=wrong) for _ in range(10)]
    assert [one.status for one in answers] == [401] * 9 + [429]
    assert int(answers[-1].headers["retry-after"]) > 0


@pytest.mark.slow
async def test_a_failed_command_returns_503_or_504_depending_on_its_outcome(site: ShopSite) -> None:
    """A failed command returns 503 if it was not applied, and 504 if its outcome is unknown.

    Both responses have ``Retry-After`` and the order's URL.
    """
    ann = await site.customer()
    site.log.trouble = 1.0
    seen = set()
    for number in range(12):
        answer = await ann.send("POST", "/api/orders", json=TEA, prefer="wait=0", idempotency_key=f"k-{number}")
        seen.add(answer.status)
        assert answer.headers["content-type"] == "application/problem+json"
        assert answer.headers["retry-after"]
        assert answer.json["instance"].startswith("/api/orders/")
    assert seen == {503, 504}


@pytest.mark.slow
async def test_a_504_says_whether_a_retry_is_safe(site: ShopSite) -> None:
    """A 504 warns that retrying an order without a key may duplicate it, and says that the other retries are safe."""
    ann, merchant = await site.customer(), await site.merchant()
    where = (await ann.send("POST", "/api/orders", json=TEA)).location
    site.log.trouble = 1.0
    requests: list[tuple[FakeBrowser, str, str, dict[str, Any], str]] = [
        (ann, "POST", "/api/orders", TEA, "without an Idempotency-Key, a retry may create a duplicate"),
        (ann, "POST", f"{where}/payment", {"card": "4242424242424242"}, "applied only once"),
        (ann, "PUT", "/api/cart/sencha", {"quantity": 1}, "applied only once"),
        (merchant, "POST", "/api/products/sencha/adjustments", {"delta": 1, "reference": "d-1"}, "applied only once"),
    ]
    for visit, method, url, body, words in requests:
        for _ in range(20):
            answer = await visit.send(method, url, json=body, prefer="wait=0")
            assert answer.json["instance"].startswith("/api/")
            if answer.status == 504:
                break
        assert words in answer.json["detail"], url


async def test_a_failed_read_after_a_commit_returns_504_not_503(
    site: ShopSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If a cancellation commits but the following read fails, the API returns 504 rather than 503 (not applied)."""
    ann, submit, query = await site.customer(), site.log.submit, site.log.query
    where = (await ann.send("POST", "/api/orders", json=TEA)).location

    async def silent(request: bytes, *, consistency: str, timeout: float) -> bytes:  # noqa: ASYNC109 - as the client's
        raise Unavailable("no leader")

    async def last(payload: bytes, *, timeout: float) -> Receipt:  # noqa: ASYNC109 - as the client's
        monkeypatch.setattr(site.log, "query", silent)
        return await submit(payload, timeout=timeout)

    monkeypatch.setattr(site.log, "submit", last)
    answer = await ann.send("POST", f"{where}/cancellation", json={})
    assert (answer.status, answer.json["instance"]) == (504, where)
    monkeypatch.setattr(site.log, "query", query)
    assert (await ann.get(where)).json["status"] == "cancelled"


async def test_an_empty_idempotency_key_is_refused(site: ShopSite) -> None:
    """An empty idempotency key is refused, because a client with an unset variable could otherwise order twice."""
    ann = await site.customer()
    for key in ("", '""', " "):
        answer = await ann.send("POST", "/api/orders", json=TEA, idempotency_key=key)
        assert (answer.status, answer.json["code"]) == (400, "EmptyKey")
    assert (await ann.get("/api/orders")).json["orders"] == []


@pytest.mark.slow
async def test_editing_an_outdated_product_revision_returns_412(site: ShopSite) -> None:
    """An edit based on an outdated product revision gets 412, in the API and on the merchant's pages.

    A sale in the meantime is not a conflict, and neither is a retry of the same edit.
    """
    merchant, where, page = await site.merchant(), "/api/products/sencha", "/desk/products/sencha"
    tag = (await merchant.get(where)).headers["etag"]
    form = (await merchant.get(page)).fields(page)
    await merchant.send("POST", "/api/orders", json=TEA)
    dearer = {"name": "Sencha", "price_minor": 1_380, "currency": "EUR"}
    for _ in range(2):  # a retry after a lost response
        assert (await merchant.send("PUT", where, json=dearer, if_match=tag)).status == 200
    assert (await merchant.send("PUT", where, json=dearer | {"price_minor": 1}, if_match=tag)).status == 412
    assert (await merchant.send("DELETE", where, if_match=tag)).status == 412
    assert (await merchant.post(page, **form)).status == 412
    assert (await merchant.send("PUT", where, json=dearer | {"price_minor": 1}, if_none_match="*")).status == 412
    new = (await merchant.get("/desk/products")).fields("/desk/products") | {"sku": "sencha", "name": "X", "price": "1"}
    assert (await merchant.post("/desk/products", **new)).status == 412
    assert site.log.shop.product("sencha").price_minor == 1_380
    assert (await merchant.send("PUT", where, json=dearer | {"price_minor": 1_390}, if_match="*")).status == 200
    assert (await merchant.send("PUT", f"{where}-2", json=dearer, if_match="*")).status == 412
    assert (await merchant.send("PUT", f"{where}-2", json=dearer, if_none_match="*")).status == 200


async def test_an_unknown_request_field_is_refused(site: ShopSite) -> None:
    """An unknown field in a request body is refused rather than ignored.

    A misspelt ``lines`` would cancel the whole order, and a misspelt ``total_minor`` would accept any price.
    """
    ann = await site.customer()
    assert (await ann.send("POST", "/api/orders", json=TEA | {"total": 1})).status == 422
    where = (await ann.send("POST", "/api/orders", json=TEA)).location
    answer = await ann.send("POST", f"{where}/cancellation", json={"line": TEA["lines"]})
    assert (answer.status, answer.json["code"]) == (422, "InvalidRequest")
    assert "`line`" in answer.json["detail"]
    assert (await ann.get(where)).json["status"] == "placed"
    assert len((await ann.get("/api/orders")).json["orders"]) == 1
