"""An asyncio web service for the replicated shop, with FastAPI-style handlers on a standard-library server.

    python examples/orders_api.py

The example starts three replicas and the service, then sends a few requests. The caller chooses each order's ID, so a
PUT is safe to retry after any failure. A refusal by the shop becomes a 409 with the reason. replog's errors map to 503
(the command was not applied) or 504 (it may have been applied).
"""

from __future__ import annotations

import asyncio
import http.client
import json
from collections.abc import Awaitable, Callable
from typing import Any

import replog
from shop_sm import ShopClient
from shop_sm.answers import NotFound
from shop_sm.results import Refusal

Response = tuple[int, dict[str, Any]]


class OrdersApi:
    """The HTTP handlers, one method per route. All requests share one client, with one session and connection."""

    def __init__(self, shop: ShopClient) -> None:
        self._shop = shop

    async def put_order(self, order: str, body: dict[str, Any]) -> Response:
        lines = [(sku, quantity) for sku, quantity in body["lines"].items()]
        placed = await self._shop.place_order(order, body["customer"], lines)
        if isinstance(placed, Refusal):
            return 409, {"refused": type(placed).__name__, "why": str(placed)}
        return 200, {"order": order, "total_minor": placed.total_minor, "currency": placed.currency}

    async def get_order(self, order: str, body: dict[str, Any]) -> Response:
        found = await self._shop.order(order)
        if isinstance(found, NotFound):
            return 404, {"order": order}
        return 200, {"order": order, "status": found.status.name.lower(), "units": found.units}


async def answer(handler: Callable[[], Awaitable[Response]]) -> Response:
    """Run a handler and map exceptions to HTTP status codes, as a middleware would."""
    try:
        return await handler()
    except (replog.Unavailable, replog.Overloaded) as error:
        return 503, {"error": str(error), "next": "not done; send it again"}
    except (replog.OutcomeUnknown, replog.SessionExpired) as error:
        return 504, {"error": str(error), "next": "maybe done; send the same id again, it happens once"}
    except (KeyError, TypeError, ValueError) as error:
        return 400, {"error": repr(error)}


async def serve(api: OrdersApi) -> asyncio.Server:
    """Start a minimal HTTP server that handles one request to ``/orders/ID`` per connection."""
    routes = {"PUT": api.put_order, "GET": api.get_order}

    async def on_connection(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        method, path, _ = head.split(" ", 2)
        fields = dict(line.lower().split(": ", 1) for line in head.splitlines()[1:] if line)
        raw = await reader.readexactly(int(fields.get("content-length", "0")))

        async def handle() -> Response:
            return await routes[method](path.removeprefix("/orders/"), json.loads(raw or b"{}"))

        status, fields_out = await answer(handle)
        text = json.dumps(fields_out).encode()
        writer.write(f"HTTP/1.1 {status} -\r\nContent-Length: {len(text)}\r\nConnection: close\r\n\r\n".encode() + text)
        await writer.drain()
        writer.close()

    return await asyncio.start_server(on_connection, "127.0.0.1", 0)


async def main() -> None:
    async with replog.local_cluster(state_machine="shop_sm:Shop") as cluster, cluster.client(name="orders api") as log:
        shop = ShopClient(log, timeout_s=5.0)
        await shop.put_product("tea-250", "Green tea", 250, "EUR")
        await shop.adjust_stock("tea-250", 100, "delivery-1")
        await shop.register_customer("c-1", "Ann")
        async with await serve(OrdersApi(shop)) as server:
            port: int = server.sockets[0].getsockname()[1]
            await asyncio.to_thread(send_requests, port)


def send_requests(port: int) -> None:
    """Send a few example requests and print the responses."""
    order = {"customer": "c-1", "lines": {"tea-250": 2}}
    too_much = {"customer": "c-1", "lines": {"tea-250": 1_000}}
    requests: list[tuple[str, str, dict[str, Any] | None]] = [
        ("PUT", "/orders/o-1", order),
        ("PUT", "/orders/o-1", order),  # a retry returns the same response and creates no second order
        ("PUT", "/orders/o-2", too_much),
        ("GET", "/orders/o-1", None),
        ("GET", "/orders/o-2", None),
        ("PUT", "/orders/o-3", {"lines": {}}),
    ]
    for method, path, body in requests:
        connection = http.client.HTTPConnection("127.0.0.1", port)
        connection.request(method, path, json.dumps(body) if body else None)
        response = connection.getresponse()
        print(f"{method} {path}: {response.status} {response.read().decode()}")
        connection.close()


if __name__ == "__main__":
    asyncio.run(main())
