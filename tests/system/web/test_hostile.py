"""Malicious or malformed API requests get a problem document and never cause a server error."""

import json
import random
from typing import Any

import pytest

from shop_sm.web.api.dispatch import BODY_BYTES_MAX, Operation
from shop_sm.web.api.endpoints import OPERATIONS
from shop_sm.web.api.openapi import describe

from .asgi_clients import Answer, FakeBrowser, ShopSite

ODD_TEXTS = ["", "a" * 300, "\0", "ä€", "../..", "%00", "o'1", "-1", "1e9", "null", "tea\n", "🫖", "a b", "sencha", "~"]
ODD_VALUES: list[Any] = [None, True, -1, 0, 2**70, 1.5, "", "x" * 70_000, [], [[]], {}, {"a": {}}, [None], "sencha", 1]


def check(answer: Answer) -> None:
    """Assert that the response is not a server error, and that a client error is a complete problem document."""
    assert answer.status < 500, answer.text
    if answer.status >= 400:
        assert answer.headers["content-type"] == "application/problem+json"
        problem = answer.json
        assert problem["status"] == answer.status
        assert problem["code"]
        assert problem["detail"]


@pytest.mark.slow
async def test_a_404_page_has_security_headers_and_does_not_redirect(site: ShopSite) -> None:
    """A 404 page has the usual security headers and does not redirect, whatever the ``Host`` header says."""
    names = ("content-security-policy", "x-content-type-options", "referrer-policy")
    expected = [(await site.visit().get("/")).headers[name] for name in names]
    for path in ("/nothing", "/cart/", "/products/"):
        answer = await site.visit().send("GET", path, host="evil.example")
        assert answer.status == 404
        assert "location" not in answer.headers
        assert [answer.headers[name] for name in names] == expected


@pytest.mark.slow
@pytest.mark.parametrize(
    ("raw", "status"),
    [
        (b"", 400),
        (b"{", 400),
        (b"\xff\xfe", 400),
        (b"[" * 60_000, 422),
        (b'{"a":' * 12_000, 400),
        (b'{"lines":' + b"[" * 50_000, 422),
        (b'{"lines": [], "lines": 1}', 422),
        (b" " * (BODY_BYTES_MAX + 1), 413),
        (b'{"lines": [{"sku": "sencha", "quantity": 1e3}]}', 422),
        (b'{"lines": [{"sku": "sencha", "quantity": 1.5}]}', 422),
        (b'{"lines": [{"sku": "\\ud800", "quantity": 1}]}', 400),
    ],
    ids=lambda value: repr(value[:24]) if isinstance(value, bytes) else None,
)
async def test_an_invalid_body_gets_the_matching_4xx_status(site: ShopSite, raw: bytes, status: int) -> None:
    """A body that is malformed, too large, too deeply nested or wrongly typed gets the matching 4xx status."""
    ann = await site.customer()
    answer = await ann.send("POST", "/api/orders", raw=raw, content_type="application/json")
    check(answer)
    assert answer.status == status, answer.text


async def test_invalid_request_lines_and_headers_cause_no_server_error(site: ShopSite) -> None:
    """Invalid keys, content types, paths, methods, tokens and query strings cause no server error."""
    ann = await site.customer()
    order = {"lines": [{"sku": "sencha", "quantity": 1}]}
    check(await ann.send("POST", "/api/orders", json=order, idempotency_key="a b" * 99))
    assert (await ann.send("POST", "/api/orders", raw=b"a=1", content_type="text/plain")).status == 415
    assert (await ann.send("POST", "/api/nothing", json=order)).status == 404
    answer = await ann.send("PATCH", "/api/orders", json=order)
    assert (answer.status, answer.headers["allow"]) == (405, "GET, HEAD, POST")
    for token in ("", "Bearer", "Bearer x", "Basic eDp4", "Bearer " + "a" * 9_000, "Bearer é"):
        answer = await ann.send("GET", "/api/cart", authorization=token)
        check(answer)
        assert answer.status == 401
    for query in (
        "cursor=zz",
        "cursor=abc",
        "limit=0",
        "limit=x",
        "limit=1&limit=2",
        "&".join(["limit=1"] * 99),
        "no=1",
        "cursor=" + "ff" * 64,
        "%ff=1",
    ):
        check(await ann.get(f"/api/orders?{query}"))


@pytest.mark.slow
async def test_random_requests_cause_no_server_error_and_keep_invariants(site: ShopSite) -> None:
    """Random requests with unusual values cause no server error and leave the shop's invariants intact."""
    rng = random.Random(5)
    merchant, ann = await site.merchant(), await site.customer()
    for _ in range(2_000):
        operation = rng.choice(OPERATIONS)
        if operation.path in ("/api/customers", "/api/sessions"):
            continue  # these hash a password or end the session
        check(await send_fuzzed_request(rng.choice([ann, merchant]), operation, rng))
    assert site.log.shop.violations() == []


async def send_fuzzed_request(visit: FakeBrowser, operation: Operation, rng: random.Random) -> Answer:
    path = operation.path
    for name in ("{sku}", "{order}"):
        path = path.replace(name, rng.choice(ODD_TEXTS).replace("/", "").replace("?", "").replace("#", "") or "x")
    if operation.query is not None:
        name = rng.choice(operation.query.__struct_fields__)
        path += f"?{name}={rng.choice(['', '0', '-5', 'ff', '9' * 30, 'x', '%00'])}"
    body = None
    if operation.body is not None:
        body = {name: rng.choice(ODD_VALUES) for name in operation.body.__struct_fields__ if rng.random() < 0.9}
    return await visit.send(operation.method, path, json=body)


def test_the_openapi_document_is_consistent() -> None:
    """The OpenAPI document lists every operation with a summary, and its schema references match its schemas."""
    described = describe(OPERATIONS, "1")
    text = json.dumps(described)
    references = {part.partition('"')[0] for part in text.split('"#/components/schemas/')[1:]}
    assert references == set(described["components"]["schemas"])
    found = {(method.upper(), path) for path, methods in described["paths"].items() for method in methods}
    assert found == {(one.method, one.path) for one in OPERATIONS} | {("GET", "/events")}
    assert all(one["summary"] for methods in described["paths"].values() for one in methods.values())


@pytest.mark.parametrize("url", ["/cart", "/api/orders", "/api/cart/sencha", "/static/shop.css"])
async def test_an_unsupported_method_gets_405_with_an_allow_header(site: ShopSite, url: str) -> None:
    """For pages and the API alike, an unsupported method gets 405 with an ``Allow`` header."""
    answer = await site.visit().send("BREW", url)
    assert answer.status == 405
    assert {"GET", "PUT"} & set(answer.headers["allow"].split(", "))
    assert "is not a page" not in answer.text


async def test_a_truncated_request_body_places_no_order(site: ShopSite) -> None:
    """If the client disconnects in the middle of the body, the request gets 400 and places no order."""
    ann = await site.customer()
    order = b'{"lines": [{"sku": "sencha", "quantity": 1}]}'
    answer = await ann.send("POST", "/api/orders", raw=order, is_whole=False, content_type="application/json")
    assert (answer.status, answer.json["code"]) == (400, "NotWhole")
    assert (await ann.send("POST", "/cart", form={"quantity:sencha": "1"}, is_whole=False)).status == 400
    assert site.log.shop.totals().currencies == []


async def test_content_type_is_case_insensitive_and_multipart_gets_415(site: ShopSite) -> None:
    """The content type is case-insensitive. A multipart body gets 415 rather than being read as an empty form."""
    ann = await site.customer()
    order = b'{"lines": [{"sku": "sencha", "quantity": 1}]}'
    assert (await ann.send("POST", "/api/orders", raw=order, content_type="Application/JSON")).status == 201
    parts = b'--x\r\nContent-Disposition: form-data; name="quantity:sencha"\r\n\r\n2\r\n--x--'
    answer = await ann.send("POST", "/cart", raw=parts, content_type="multipart/form-data; boundary=x")
    assert answer.status == 415


async def test_a_head_request_for_the_event_stream_completes(site: ShopSite) -> None:
    """``HEAD /events`` completes with an empty body, although the ``GET`` stream never ends."""
    assert (await (await site.merchant()).send("HEAD", "/events")).body == b""
