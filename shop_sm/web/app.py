"""The ASGI application of a web process: startup, routes and error handlers."""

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

from .api.dispatch import PROBLEM_JSON, Endpoint, Role, Service, encode, headers_of
from .api.endpoints import OPERATIONS
from .api.openapi import describe
from .pages import (
    back_office,
    back_office_counts,
    back_office_customers,
    back_office_orders,
    cart_forms,
    catalogue,
    storefront,
)
from .pages.images import picture
from .pages.request_handling import error_page, page_endpoint
from .preconditions import check_preconditions, etag_for
from .problems import Problem
from .services.authentication import Authenticator
from .services.change_feed_follower import Feed
from .services.event_watch import watch_events
from .services.payments import PaymentProvider
from .services.retrying_client import RetryingShop
from .urls import SegmentRoute, path_of

type Answers = Callable[[Request], Awaitable[Response]]
CACHED = {"cache-control": "public, max-age=3600", "x-content-type-options": "nosniff"}
FILES = {"/static/shop.css": "shop.css", "/static/shop.js": "shop.js", "/static/leaf.svg": "leaf.svg"}
PAGES = (
    ("GET", "/", catalogue.catalogue, Role.PUBLIC),
    ("GET", "/products/{sku}", catalogue.product, Role.PUBLIC),
    ("GET", "/cart", storefront.show_cart, Role.PUBLIC),
    ("POST", "/cart", cart_forms.change_cart, Role.PUBLIC),
    ("GET", "/sign-in", storefront.sign_in, Role.PUBLIC),
    ("POST", "/sign-in", storefront.do_sign_in, Role.PUBLIC),
    ("POST", "/sign-out", storefront.sign_out, Role.PUBLIC),
    ("GET", "/account", storefront.show_account, Role.CUSTOMER),
    ("POST", "/account", storefront.change_password, Role.PUBLIC),
    ("GET", "/checkout", storefront.check_out, Role.CUSTOMER),
    ("POST", "/checkout", storefront.place_order, Role.CUSTOMER),
    ("GET", "/orders", storefront.list_orders, Role.CUSTOMER),
    ("GET", "/orders/{order}", storefront.order_page, Role.CUSTOMER),
    ("POST", "/orders/{order}/pay", storefront.pay_order, Role.CUSTOMER),
    ("POST", "/orders/{order}/address", storefront.set_address, Role.CUSTOMER),
    ("GET", "/orders/{order}/cancel", storefront.confirm_cancellation, Role.CUSTOMER),
    ("POST", "/orders/{order}/cancel", storefront.cancel_order, Role.CUSTOMER),
    ("GET", "/desk", back_office.desk, Role.MERCHANT),
    ("GET", "/desk/orders", back_office_orders.list_orders, Role.MERCHANT),
    ("GET", "/desk/orders/{order}", storefront.show_order, Role.MERCHANT),
    ("POST", "/desk/orders/{order}", back_office_orders.advance, Role.MERCHANT),
    ("POST", "/desk/orders/{order}/address", storefront.set_address, Role.MERCHANT),
    ("GET", "/desk/orders/{order}/cancel", storefront.confirm_cancellation, Role.MERCHANT),
    ("POST", "/desk/orders/{order}/cancel", storefront.cancel_order, Role.MERCHANT),
    ("GET", "/desk/orders/{order}/return", back_office_orders.confirm_return, Role.MERCHANT),
    ("POST", "/desk/orders/{order}/return", back_office_orders.take_back, Role.MERCHANT),
    ("GET", "/desk/orders/{order}/shipping-refund", back_office_orders.confirm_shipping_refund, Role.MERCHANT),
    ("POST", "/desk/orders/{order}/shipping-refund", back_office_orders.refund_shipping, Role.MERCHANT),
    ("GET", "/desk/orders/{order}/refund", back_office_orders.confirm_manual_refund, Role.MERCHANT),
    ("POST", "/desk/orders/{order}/refund", back_office_orders.record_manual_refund, Role.MERCHANT),
    ("GET", "/desk/orders/{order}/forget", back_office_customers.confirm_forgetting_guest, Role.MERCHANT),
    ("POST", "/desk/orders/{order}/forget", back_office_customers.forget_guest, Role.MERCHANT),
    ("GET", "/desk/customers/{customer}/forget", back_office_customers.confirm_forgetting, Role.MERCHANT),
    ("POST", "/desk/customers/{customer}/forget", back_office_customers.forget_customer, Role.MERCHANT),
    ("POST", "/desk/terms", back_office.set_terms, Role.MERCHANT),
    ("GET", "/desk/products", back_office.list_products, Role.MERCHANT),
    ("POST", "/desk/products", back_office.put_product, Role.MERCHANT),
    ("GET", "/desk/products/{sku}", back_office.show_product, Role.MERCHANT),
    ("POST", "/desk/products/{sku}", back_office.put_product, Role.MERCHANT),
    ("POST", "/desk/products/{sku}/stock", back_office.adjust_stock, Role.MERCHANT),
    ("GET", "/desk/products/{sku}/count", back_office_counts.show_count, Role.MERCHANT),
    ("POST", "/desk/products/{sku}/count", back_office_counts.book_count, Role.MERCHANT),
    ("POST", "/desk/products/{sku}/withdraw", back_office.withdraw_product, Role.MERCHANT),
)
"""The HTML routes, as (method, path, handler, required role)."""


@attrs.frozen
class WebOptions:
    """The configuration of a web process.

    Attributes:
        endpoints: The addresses of the replicas to contact first.
        secret: The key that signs login sessions. All web processes of a shop must use the same one.
        is_https: Whether browsers use HTTPS. If so, cookies are marked as secure.
    """

    endpoints: Sequence[str]
    secret: str
    provider: PaymentProvider
    is_https: bool = False


class Shopfront:
    """The shop's ASGI application. Its replog client is opened at server startup and closed at shutdown."""

    def __init__(self, options: WebOptions) -> None:
        self._options = options
        self._app: ASGIApp
        """The routes. A server sends no request before the lifespan's startup has set them."""
        self._direct: dict[tuple[str, str], ASGIApp] = {}
        """API operations without path parameters, by method and path. They bypass the router, which costs as much CPU
        as placing an order.
        """

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "lifespan":
            await self._lifespan(receive, send)
        elif scope["type"] == "http":
            await self._direct.get((scope["method"], scope["path"]), self._app)(scope, receive, send)

    async def _lifespan(self, receive: Receive, send: Send) -> None:
        await receive()
        async with connect(self._options.endpoints, name="shop web") as log, anyio.create_task_group() as tasks:
            self._open(log, tasks)
            await send({"type": "lifespan.startup.complete"})
            await receive()
            tasks.cancel_scope.cancel()
        await send({"type": "lifespan.shutdown.complete"})

    def _open(self, log: Client, tasks: TaskGroup) -> None:
        shop = RetryingShop(log)
        service = Service(shop, Authenticator(shop, self._options.secret), self._options.provider)
        feed = Feed(shop, self._options.provider)
        tasks.start_soon(feed.follow, watch_events(log))
        tasks.start_soon(service.version.follow, log, shop)
        app = web_app(service, feed, is_https=self._options.is_https)
        trusted = os.environ.get("FORWARDED_ALLOW_IPS", "127.0.0.1")
        self._app = cast(ASGIApp, ProxyHeadersMiddleware(cast(Any, app), trusted))
        self._direct = direct(service)


def web_app(service: Service, feed: Feed, *, is_https: bool) -> Starlette:
    """Build the Starlette application with all routes, for a shop that is ready to serve."""
    app = Starlette(
        routes=routes(service, feed, is_https=is_https),
        exception_handlers={404: no_such_route, 405: no_such_route, 500: internal_error},
    )
    app.router.redirect_slashes = False  # the redirect would trust the request's Host header
    return app


def direct(service: Service) -> dict[tuple[str, str], ASGIApp]:
    """Return ASGI endpoints by (method, path) that serve API operations without Starlette's router, for speed.

    Public operations, such as logging in, are left out. Login attempts are rate limited by client address, which only
    the full application's proxy middleware determines.
    """
    return {
        (operation.method, operation.path): ServerErrorMiddleware(Endpoint(operation, service), internal_error)
        for operation in OPERATIONS
        if "{" not in operation.path and operation.who is not Role.PUBLIC
    }


def routes(service: Service, feed: Feed, *, is_https: bool) -> list[BaseRoute]:
    found: list[BaseRoute] = [
        SegmentRoute(operation.path, Endpoint(operation, service), methods=[operation.method])
        for operation in OPERATIONS
    ]
    found += [Route(path, file(name), methods=["GET"]) for path, name in FILES.items()]
    found += [Route("/pictures/{name}", show_picture), Route("/events", events_endpoint(service, feed))]
    found.append(Route("/api/openapi.json", described(json.dumps(describe(OPERATIONS, __version__)).encode())))
    for method, path, act, who in PAGES:
        found.append(SegmentRoute(path, page_endpoint(act, service, who, is_https=is_https), methods=[method]))
    return found


def described(description: bytes) -> Answers:
    async def openapi(request: Request) -> Response:
        return conditional(request, description, "application/json", {"cache-control": "no-cache"})

    return openapi


def file(name: str) -> Answers:
    """Return a handler that serves a static file, which is read once at startup."""
    content = (Path(__file__).parent / "static" / name).read_bytes()

    async def show(request: Request) -> Response:
        return conditional(request, content, guess_type(name)[0], CACHED)

    return show


async def show_picture(request: Request) -> Response:
    drawn = picture(request.path_params["name"])
    if drawn is None:
        return Response("there is no such picture", 404)
    return conditional(request, drawn.encode(), "image/svg+xml", CACHED)


def conditional(request: Request, content: bytes, media_type: str | None, headers: dict[str, str]) -> Response:
    """Respond with fixed content and its ETag, or with 304 or 412 if the request's preconditions say so."""
    etag = etag_for(content)
    headers = headers | {"etag": etag.decode()}
    try:
        if check_preconditions(headers_of(request.scope), etag, is_read=True):
            return Response(status_code=304, headers=headers)
    except Problem as problem:
        return problem_response(problem)
    return Response(content, headers=headers, media_type=media_type)


def events_endpoint(service: Service, feed: Feed) -> Answers:
    async def events(request: Request) -> Response:
        """Stream the events after ``after`` or ``Last-Event-ID`` as server-sent events. Merchants only."""
        kind, _, token = request.headers.get("authorization", "").partition(" ")

        async def may_listen() -> bool:
            found = await service.authenticator.who(token) if kind.lower() == "bearer" else None
            return found is not None and found.visitor.is_merchant

        if not await may_listen():
            return problem_response(Problem(401, "LogInFirst", f"Events are for {Role.MERCHANT.value}."))
        after = request.headers.get("last-event-id") or request.query_params.get("after") or "0"
        if not (after.isascii() and after.isdigit() and len(after) <= 16):
            return problem_response(Problem(422, "InvalidRequest", "after must be an event number"))
        if request.method == "HEAD":
            return Response(media_type="text/event-stream")  # a HEAD response must not start the endless stream
        return StreamingResponse(
            event_lines(feed, int(after), may_listen),
            headers={"cache-control": "no-store"},
            media_type="text/event-stream",
        )

    return events


async def event_lines(feed: Feed, after: int, may_listen: Callable[[], Awaitable[bool]]) -> AsyncGenerator[bytes]:
    """Yield server-sent events, with a keep-alive comment during idle periods so that dead connections are detected.

    ``may_listen`` is checked before each one, because a stream can outlive the login session that opened it.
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


def error_response(problem: Problem, request: Request) -> Response:
    """Render a problem as a JSON document for API paths, or as an HTML page for other paths."""
    return problem_response(problem) if request.url.path.startswith("/api") else error_page(problem, request)


async def internal_error(request: Request, error: Exception) -> Response:
    """Respond with 500 to an unexpected exception. The server logs the exception."""
    problem = Problem(500, "OurMistake", "An internal error occurred. It is safe to retry the request.")
    return error_response(problem, request)


async def no_such_route(request: Request, error: Exception) -> Response:
    """Respond with 404, or with 405 and an ``Allow`` header that lists the path's methods."""
    status = getattr(error, "status_code", 404)
    path = path_of(request.scope)[:200]
    places = [one for one in request.app.routes if one.matches(request.scope)[0] is not Match.NONE]
    allowed = ", ".join(sorted({method for one in places for method in one.methods or ()}))
    if path.startswith(("/api", "/events")):
        detail = f"{request.method} {path} is not an operation of this API; see /api/openapi.json."
        response = problem_response(Problem(status, "NoSuchOperation", detail))
    else:
        detail = f"{path} accepts only {allowed}." if status == 405 else f"{path} is not a page of this shop."
        response = error_page(Problem(status, "NoSuchPage", detail), request)
    if status == 405:
        response.headers["allow"] = allowed
    return response
