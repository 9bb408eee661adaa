"""The web application of one process: its routes, and what surrounds every request."""

from __future__ import annotations

import json
import os
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing
from mimetypes import guess_type
from pathlib import Path
from typing import Any, cast

import anyio
import attrs
from anyio.abc import TaskGroup
from starlette.applications import Starlette
from starlette.middleware.errors import ServerErrorMiddleware
from starlette.requests import Request
from starlette.responses import Response, StreamingResponse
from starlette.routing import BaseRoute, Match, Route
from starlette.types import ASGIApp, Receive, Scope, Send
from uvicorn.middleware.proxy_headers import ProxyHeadersMiddleware

from replog import Client, __version__, connect
from shop_sm.replicas import wait_for_replicas

from .api.dispatch import PROBLEM_JSON, Endpoint, Service, Who, encode
from .api.endpoints import OPERATIONS
from .api.openapi import describe
from .pages import back_office, storefront
from .pages.images import picture
from .pages.rendering import error_page, page_endpoint
from .problems import RETRY_AFTER_S, Problem
from .services.authentication import Visitors
from .services.event_feed import Feed, expire_forever
from .services.payments import PaymentProvider
from .services.retrying_client import PatientShop

Answers = Callable[[Request], Awaitable[Response]]
CACHED = {"cache-control": "public, max-age=3600", "x-content-type-options": "nosniff"}
FILES = {"/static/shop.css": "shop.css", "/static/shop.js": "shop.js", "/static/leaf.svg": "leaf.svg"}
PAGES = (
    ("GET", "/", storefront.catalogue, Who.ANYBODY),
    ("GET", "/products/{sku}", storefront.product, Who.ANYBODY),
    ("GET", "/cart", storefront.show_cart, Who.ANYBODY),
    ("POST", "/cart", storefront.change_cart, Who.ANYBODY),
    ("GET", "/sign-in", storefront.sign_in, Who.ANYBODY),
    ("POST", "/sign-in", storefront.do_sign_in, Who.ANYBODY),
    ("POST", "/sign-out", storefront.sign_out, Who.ANYBODY),
    ("GET", "/checkout", storefront.check_out, Who.CUSTOMER),
    ("POST", "/checkout", storefront.place_order, Who.CUSTOMER),
    ("GET", "/orders", storefront.list_orders, Who.CUSTOMER),
    ("GET", "/orders/{order}", storefront.show_order, Who.CUSTOMER),
    ("POST", "/orders/{order}/pay", storefront.pay_order, Who.CUSTOMER),
    ("POST", "/orders/{order}/cancel", storefront.cancel_order, Who.CUSTOMER),
    ("GET", "/desk", back_office.desk, Who.MERCHANT),
    ("POST", "/desk/orders/{order}", back_office.advance, Who.MERCHANT),
    ("POST", "/desk/orders/{order}/return", back_office.take_back, Who.MERCHANT),
    ("POST", "/desk/terms", back_office.set_terms, Who.MERCHANT),
    ("GET", "/desk/products", back_office.list_products, Who.MERCHANT),
    ("POST", "/desk/products", back_office.put_product, Who.MERCHANT),
    ("GET", "/desk/products/{sku}", back_office.show_product, Who.MERCHANT),
    ("POST", "/desk/products/{sku}", back_office.put_product, Who.MERCHANT),
    ("POST", "/desk/products/{sku}/stock", back_office.adjust_stock, Who.MERCHANT),
    ("POST", "/desk/products/{sku}/withdraw", back_office.withdraw_product, Who.MERCHANT),
)
"""Method, path, what answers, and who may ask."""


OPENS_WITHIN_S = 3.0
"""So long a process that starts takes no connection; then it answers that the shop is not open yet."""


@attrs.frozen
class WebOptions:
    """What a web process is told at its start.

    Parameters
    ----------
    endpoints: replicas to ask first.
    secret: signs sessions; the same for all web processes of a shop.
    is_https: browsers see the shop over HTTPS, so cookies are sent over nothing else.
    """

    endpoints: Sequence[str]
    secret: str
    provider: PaymentProvider
    is_https: bool = False


class Shopfront:
    """The ASGI application. The client of the log opens with the server and closes with it.

    Nothing is sent before all replicas know what is sent from here; until then every request is told to come again.
    """

    def __init__(self, options: WebOptions) -> None:
        self._options = options
        self._app: ASGIApp = not_open_yet
        self._direct: dict[tuple[str, str], ASGIApp] = {}
        """Operations of the API by method and path, where the path has no parameter: finding a route costs as much as
        placing an order."""

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "lifespan":
            await self._live(receive, send)
        elif scope["type"] == "http":
            await self._direct.get((scope["method"], scope["path"]), self._app)(scope, receive, send)

    async def _live(self, receive: Receive, send: Send) -> None:
        await receive()
        async with connect(self._options.endpoints, name="shop web") as log, anyio.create_task_group() as tasks:
            is_open = anyio.Event()
            tasks.start_soon(self._open, log, tasks, is_open)
            with anyio.move_on_after(OPENS_WITHIN_S):
                await is_open.wait()
            await send({"type": "lifespan.startup.complete"})
            await receive()
            tasks.cancel_scope.cancel()
        await send({"type": "lifespan.shutdown.complete"})

    async def _open(self, log: Client, tasks: TaskGroup, is_open: anyio.Event) -> None:
        await wait_for_replicas(log)
        shop = PatientShop(log)
        service = Service(shop, Visitors(shop, self._options.secret), self._options.provider)
        feed = Feed(shop, self._options.provider)
        tasks.start_soon(feed.follow)
        tasks.start_soon(expire_forever, shop)
        app = web_app(service, feed, is_https=self._options.is_https)
        trusted = os.environ.get("FORWARDED_ALLOW_IPS", "127.0.0.1")
        self._app = cast(ASGIApp, ProxyHeadersMiddleware(cast(Any, app), trusted))
        self._direct = direct(service)
        is_open.set()


async def not_open_yet(scope: Scope, receive: Receive, send: Send) -> None:
    problem = Problem(503, "NotOpenYet", "The shop is not open yet, so nothing was done.", retry_after_s=RETRY_AFTER_S)
    await told(problem, Request(scope))(scope, receive, send)


def web_app(service: Service, feed: Feed, *, is_https: bool) -> Starlette:
    """Everything that answers requests, over a shop that is open."""
    app = Starlette(
        routes=routes(service, feed, is_https=is_https),
        exception_handlers={404: not_there, 405: not_there, 500: our_mistake},
    )
    app.router.redirect_slashes = False  # it would lead to whatever host the request names
    return app


def direct(service: Service) -> dict[tuple[str, str], ASGIApp]:
    """Answers like their routes of ``web_app``. What is for anybody goes the long way, where the proxy's word for its
    client's address is heard: log-ins are counted by that."""
    return {
        (operation.method, operation.path): ServerErrorMiddleware(Endpoint(operation, service), our_mistake)
        for operation in OPERATIONS
        if "{" not in operation.path and operation.who is not Who.ANYBODY
    }


def routes(service: Service, feed: Feed, *, is_https: bool) -> list[BaseRoute]:
    found: list[BaseRoute] = [
        Route(operation.path, Endpoint(operation, service), methods=[operation.method]) for operation in OPERATIONS
    ]
    found += [Route(path, file(name), methods=["GET"]) for path, name in FILES.items()]
    found += [Route("/pictures/{name}", show_picture), Route("/events", events_endpoint(service, feed))]
    found.append(Route("/api/openapi.json", described(json.dumps(describe(OPERATIONS, __version__)).encode())))
    for method, path, act, who in PAGES:
        found.append(Route(path, page_endpoint(act, service, who, is_https=is_https), methods=[method]))
    return found


def described(description: bytes) -> Answers:
    async def openapi(request: Request) -> Response:
        return Response(description, media_type="application/json")

    return openapi


def file(name: str) -> Answers:
    """A file of ours, read once."""
    content = (Path(__file__).parent / "static" / name).read_bytes()

    async def show(request: Request) -> Response:
        return Response(content, headers=CACHED, media_type=guess_type(name)[0])

    return show


async def show_picture(request: Request) -> Response:
    drawn = picture(request.path_params["name"])
    if drawn is None:
        return Response("there is no such picture", 404)
    return Response(drawn, headers=CACHED, media_type="image/svg+xml")


def events_endpoint(service: Service, feed: Feed) -> Answers:
    async def events(request: Request) -> Response:
        """Server-sent events behind ``after`` or ``Last-Event-ID``, for merchants."""
        kind, _, token = request.headers.get("authorization", "").partition(" ")

        async def may_listen() -> bool:
            found = await service.visitors.who(token) if kind.lower() == "bearer" else None
            return found is not None and found.visitor.is_merchant

        if not await may_listen():
            return problem_response(Problem(401, "LogInFirst", f"Events are for {Who.MERCHANT.value}."))
        after = request.headers.get("last-event-id") or request.query_params.get("after") or "0"
        if not (after.isascii() and after.isdigit() and len(after) <= 16):
            return problem_response(Problem(422, "InvalidRequest", "after is the number of an event"))
        if request.method == "HEAD":
            return Response(media_type="text/event-stream")  # a stream without end has no place behind its head
        return StreamingResponse(event_lines(feed, int(after), may_listen), media_type="text/event-stream")

    return events


async def event_lines(feed: Feed, after: int, may_listen: Callable[[], Awaitable[bool]]) -> AsyncGenerator[bytes, None]:
    """As server-sent events; a comment when nothing has happened for a while, so that a dead line is noticed.

    ``may_listen`` is asked before each: a stream may outlive the session that opened it.
    """
    async with aclosing(feed.events(after)) as events:
        async for event in events:
            if not await may_listen():
                return
            if event is None:
                yield b": nothing new\n\n"
                continue
            fields = {"subject": event.subject, "customer": event.customer, "at_ms": event.at_ms}
            yield f"id: {event.number}\nevent: {event.kind}\ndata: {json.dumps(fields)}\n\n".encode()


def problem_response(problem: Problem) -> Response:
    headers = {name.decode(): value.decode() for name, value in problem.headers()}
    return Response(encode(problem.document()), problem.status, headers, media_type=PROBLEM_JSON.decode())


def told(problem: Problem, request: Request) -> Response:
    """A document for programs, a page for people."""
    return problem_response(problem) if request.url.path.startswith("/api") else error_page(problem, request)


async def our_mistake(request: Request, error: Exception) -> Response:
    """What nobody foresaw; the server writes it down."""
    problem = Problem(500, "OurMistake", "This is a mistake of ours. Whatever was asked is safe to ask again.")
    return told(problem, request)


async def not_there(request: Request, error: Exception) -> Response:
    """404, or 405 with what the place can do (``Allow``)."""
    status = getattr(error, "status_code", 404)
    path = request.url.path[:200]
    places = [one for one in request.app.routes if one.matches(request.scope)[0] is not Match.NONE]
    allowed = ", ".join(sorted({method for one in places for method in one.methods or ()}))
    if path.startswith(("/api", "/events")):
        detail = f"{request.method} {path} is nothing here; /api/openapi.json lists what is."
        response = problem_response(Problem(status, "NoSuchOperation", detail))
    else:
        detail = f"{path} takes {allowed} alone." if status == 405 else f"{path} is no page of this shop"
        response = error_page(Problem(status, "NoSuchPage", detail), request)
    if status == 405:
        response.headers["allow"] = allowed
    return response
