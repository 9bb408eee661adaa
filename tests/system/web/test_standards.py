"""Conditional requests (RFC 9110, section 13), the Idempotency-Key draft and the OpenAPI document."""

import pytest

from .asgi_clients import ShopSite

TEA = {"lines": [{"sku": "sencha", "quantity": 2}]}
SENCHA = "/api/products/sencha"
DEARER = {"name": "Sencha", "price_minor": 1_380, "currency": "EUR"}


@pytest.mark.slow
@pytest.mark.parametrize("method", ["GET", "HEAD", "PUT", "DELETE"])
@pytest.mark.parametrize(
    ("headers", "of_read", "of_write"),
    [
        ({"if_match": "TAG"}, 200, 200),
        ({"if_match": "*"}, 200, 200),
        ({"if_match": '"a,b", TAG'}, 200, 200),
        ({"if_match": 'TAG\n"other"'}, 200, 200),
        ({"if_match": "W/TAG"}, 412, 412),
        ({"if_match": '"9.0"'}, 412, 412),
        ({"if_match": "unquoted"}, 412, 412),
        ({"if_none_match": "TAG"}, 304, 412),
        ({"if_none_match": "W/TAG"}, 304, 412),
        ({"if_none_match": 'TAG\n"other"'}, 304, 412),
        ({"if_none_match": "*"}, 304, 412),
        ({"if_none_match": '"9.0"'}, 200, 200),
        ({"if_match": "TAG", "if_none_match": "TAG"}, 304, 412),
        ({"if_match": '"9.0"', "if_none_match": "TAG"}, 412, 412),
        ({"if_match": "TAG", "if_none_match": '"9.0"'}, 200, 200),
        ({"if_unmodified_since": "Thu, 01 Jan 1970 00:00:00 GMT"}, 200, 200),
    ],
)
async def test_preconditions_on_a_product(
    site: ShopSite, method: str, headers: dict[str, str], of_read: int, of_write: int
) -> None:
    merchant = await site.merchant()
    tag = (await merchant.get(SENCHA)).headers["etag"]
    merchant.headers |= {name.replace("_", "-"): value.replace("TAG", tag) for name, value in headers.items()}
    answer = await merchant.send(method, SENCHA, json=DEARER if method == "PUT" else None)
    is_write = method in ("PUT", "DELETE")
    assert answer.status == (of_write if is_write else of_read)
    assert site.log.shop.product("sencha").revision == 1 + (is_write and of_write == 200)


async def test_preconditions_on_a_missing_product(site: ShopSite) -> None:
    merchant, where = await site.merchant(), "/api/products/kettle"
    for method in ("GET", "DELETE"):
        assert (await merchant.send(method, where, if_match='"1.0"')).status == 404
    assert (await merchant.send("PUT", "/api/cart/kettle", json={"quantity": 1}, if_match='"x"')).status == 404
    assert (await merchant.send("PUT", where + "e" * 64, json=DEARER, if_match='"x"')).status == 422
    assert (await merchant.send("PUT", where, json=DEARER, if_match='"0.0"')).status == 412
    statuses = [(await merchant.send("PUT", where, json=DEARER, if_none_match="*")).status for _ in range(2)]
    assert statuses == [200, 412]


@pytest.mark.slow
@pytest.mark.parametrize(
    "url",
    ["/api/products", "/api/orders", "/api/cart", "/api/openapi.json", "/static/shop.css", "/pictures/tin-2f6b4f.svg"],
)
async def test_other_get_routes_support_conditional_requests(site: ShopSite, url: str) -> None:
    ann = await site.customer()
    tag = (await ann.get(url)).headers["etag"]
    unchanged = await ann.send("GET", url, if_none_match=tag)
    assert (unchanged.status, unchanged.body, unchanged.headers["etag"]) == (304, b"", tag)
    assert (await ann.send("GET", url, if_match='"other"')).status == 412


async def test_no_write_ignores_if_match(site: ShopSite) -> None:
    ann = await site.customer()
    tag = (await ann.get("/api/cart")).headers["etag"]
    for quantity, status in ((1, 200), (1, 200), (2, 412)):
        assert (await ann.send("PUT", "/api/cart/sencha", json={"quantity": quantity}, if_match=tag)).status == status
    assert (await ann.send("POST", "/api/orders", json=TEA, if_match=tag)).status == 412
    assert site.log.shop.totals().currencies == []


@pytest.mark.parametrize(
    ("key", "same"),
    [
        ("n4bQgYhMfWWaL+qgxVrQFaO/TxsrC4Is0V1sFbDwCgg=", '"n4bQgYhMfWWaL+qgxVrQFaO/TxsrC4Is0V1sFbDwCgg="'),
        ("_V1StGXR8-Z5jdHi6B", '"_V1StGXR8-Z5jdHi6B";ignored=1'),
        ('a "b\\', '"a \\"b\\\\"'),
        ("k" * 255, "k" * 255),
    ],
)
async def test_any_printable_idempotency_key_places_one_order(site: ShopSite, key: str, same: str) -> None:
    ann = await site.customer()
    first, second, other = [
        await ann.send("POST", "/api/orders", json=TEA, idempotency_key=one) for one in (key, same, key[:-1] + "!")
    ]
    assert (first.status, second.json) == (201, first.json)
    assert other.json["order"] != first.json["order"]
    reused = await ann.send("POST", "/api/orders", json=TEA | {"ship_to": "Rome"}, idempotency_key=key)
    assert (reused.status, 'rel="describedby"' in reused.headers["link"]) == (422, True)


@pytest.mark.parametrize("key", ["k" * 256, "a\nb", '"a"\n"b"', '"open', "caf\xe9"])
async def test_an_invalid_or_repeated_idempotency_key_is_refused(site: ShopSite, key: str) -> None:
    answer = await (await site.customer()).send("POST", "/api/orders", json=TEA, idempotency_key=key)
    assert (answer.status, answer.json["code"]) == (400, "InvalidKey")
    assert site.log.shop.totals().currencies == []


async def test_the_openapi_document_has_headers_statuses_and_events(site: ShopSite) -> None:
    document = (await site.visit().get("/api/openapi.json")).json
    product = document["paths"]["/api/products/{sku}"]
    for operation in product.values():
        assert {"If-Match", "If-None-Match"} <= {one["name"] for one in operation["parameters"]}
        assert "412" in operation["responses"]
    assert "ETag" in product["get"]["responses"]["304"]["headers"]
    assert "Location" in document["paths"]["/api/orders"]["post"]["responses"]["201"]["headers"]
    assert "text/event-stream" in document["paths"]["/events"]["get"]["responses"]["200"]["content"]
    assert "410" in document["webhooks"]["event"]["post"]["responses"]
