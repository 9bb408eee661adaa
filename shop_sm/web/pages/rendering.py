"""One request for a page: who asks, what the form said, and the answer as HTML.

Forms are safe to send twice, so there is no token in them against double clicks. Against other sites it is enough to
ask the browser where a request comes from (``Sec-Fetch-Site``, or ``Origin``): every browser of these years says so,
and no page can make it lie.
"""

from __future__ import annotations

import datetime
from collections.abc import Awaitable, Callable, Mapping, Sequence
from http.cookies import SimpleCookie
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import quote

import attrs
import jinja2
from starlette.requests import Request
from starlette.responses import HTMLResponse, RedirectResponse, Response

from replog.errors import ReplogError
from shop_sm import answers, queries
from shop_sm.answers import InvalidQuery, NotFound
from shop_sm.client import Consistency
from shop_sm.commands import SingleCommand, Wanted
from shop_sm.limits import LINES_MAX, QUANTITY_MAX
from shop_sm.model.money import format_amount, format_money, format_percent
from shop_sm.model.refunds_due import refund_command
from shop_sm.model.validation import is_identifier, one_name, short
from shop_sm.order_status import Status
from shop_sm.results import Refusal, SingleResult, UnknownSku
from shop_sm.web.api.dispatch import TOLD, Service, Who, parse_fields, problem_of, read_body
from shop_sm.web.api.schemas import STATUS_NAMES
from shop_sm.web.problems import Problem, failed, refused
from shop_sm.web.services.authentication import Token, Visitor
from shop_sm.web.services.payments import is_of_provider
from shop_sm.web.services.retrying_client import WITHIN_S

SESSION = "session"
GUEST_CART = "cart"
GUEST_CART_CHARS_MAX = 3_900
"""Browsers pass over a cookie of more than 4,096 bytes with its name."""
FORM = "application/x-www-form-urlencoded"
FIELDS_MAX = 300
SECRET = {"password", "card"}
NO_FORM: Mapping[str, str] = {}
COOKIE_S = 30 * 86_400
POLICY = (
    "default-src 'none'; img-src 'self' https:; style-src 'self'; script-src 'self'; connect-src 'self'; "
    "form-action 'self'; frame-ancestors 'none'; base-uri 'none'"
)
SAFETY = {"content-security-policy": POLICY, "x-content-type-options": "nosniff", "referrer-policy": "same-origin"}
"""Headers of every page, also of one that is not there."""
STATUS_WORDS = {
    Status.PLACED: "waits for payment",
    Status.PAID: "paid",
    Status.SHIPPED: "on its way",
    Status.DELIVERED: "delivered",
    Status.CANCELLED: "cancelled",
    Status.EXPIRED: "not paid in time",
    Status.REFUND_DUE: "money goes back",
    Status.REFUNDED: "money went back",
}
NOTHING_IN_IT = answers.CartAnswer(0, [], "", 0, 0, 0, 0, 0)
Kind = TypeVar("Kind")


def money(minor: int, currency: str) -> str:
    """``EUR`` and its like with their sign, everything else as the shop writes it."""
    amount, _, code = format_money(minor, currency).partition(" ")
    sign = {"EUR": "€", "USD": "$", "GBP": "£"}.get(code)
    return f"{sign}{amount}" if sign else f"{amount} {code}"


def moment(at_ms: int) -> str:
    """``18 December 2025, 15:04`` in UTC: orders are looked up years later."""
    at = datetime.datetime.fromtimestamp(at_ms / 1000, datetime.UTC)
    return f"{at.day} {at:%B %Y, %H:%M} UTC"


def called(product: answers.ProductAnswer) -> str:
    """By its name, or by its number where an old one shows nothing: a merchant has to be able to click on it."""
    return product.name if one_name(product.name) else product.sku


def _environment() -> jinja2.Environment:
    found = jinja2.Environment(
        loader=jinja2.FileSystemLoader(Path(__file__).parents[1] / "templates"),
        autoescape=True,
        undefined=jinja2.StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    found.filters.update(called=called, moment=moment, percent=format_percent)
    found.globals.update(
        money=money,
        amount=format_amount,
        STATUS_NAMES=STATUS_NAMES,
        STATUS_WORDS=STATUS_WORDS,
        is_by_card=is_of_provider,
        refund_command=refund_command,
    )
    return found


ENVIRONMENT = _environment()


@attrs.define
class View:
    """One request for a page.

    Parameters
    ----------
    form: what was sent, each field once.
    cookies: set with the answer; an empty value deletes one.
    """

    service: Service
    request: Request
    token: Token | None
    form: dict[str, str]
    cookies: dict[str, str] = attrs.field(factory=dict)

    @property
    def visitor(self) -> Visitor | None:
        return self.token.visitor if self.token else None

    @property
    def customer(self) -> str:
        """Raises ``SignInFirst`` for a guest."""
        if self.token is None:
            raise SignInFirst
        return self.token.visitor.customer

    def parameter(self, name: str) -> str:
        """Of the path."""
        return str(self.request.path_params[name])

    def cursor(self, name: str) -> bytes:
        """Where a list goes on, as the address says; an address that was cut off begins it again."""
        try:
            return bytes.fromhex(self.request.query_params.get(name, ""))
        except ValueError:
            return b""

    async def ask(self, query: queries.Query, kind: type[Kind], *, consistency: Consistency = "linearizable") -> Kind:
        """Raises ``Problem`` for what is not there."""
        answer = await self.service.shop.ask(query, within_s=WITHIN_S, consistency=consistency)
        if isinstance(answer, NotFound | InvalidQuery):
            raise refused(answer) if isinstance(answer, NotFound) else Problem(404, "NotFound", str(answer))
        assert isinstance(answer, kind), answer
        return answer

    async def run(self, command: SingleCommand) -> SingleResult:
        """A refusal is an answer here: the page says what to do about it. Raises ``Problem`` if the log fails."""
        try:
            return await self.service.shop.run(command, within_s=WITHIN_S)
        except ReplogError as error:
            raise failed(error) from None

    async def run_batch(self, batch: Sequence[SingleCommand]) -> list[SingleResult]:
        """Together or not at all: of a form that failed half of it would else be done. As ``run``, one result each."""
        try:
            return await self.service.shop.run_batch(batch, within_s=WITHIN_S) if batch else []
        except ReplogError as error:
            raise failed(error) from None

    async def do(self, command: SingleCommand) -> None:
        """Raises ``Problem`` for a refusal too."""
        result = await self.run(command)
        if isinstance(result, Refusal):
            raise refused(result)

    # --- the cart: a customer's is in the log, a guest's in a cookie ---

    def guest_cart(self) -> list[Wanted]:
        """What a cookie can be trusted with: each line is checked."""
        raw = self.cookies.get(GUEST_CART, self.request.cookies.get(GUEST_CART, ""))
        found = {}
        for line in raw.split("/")[:LINES_MAX]:
            sku, _, quantity = line.partition("=")
            if is_identifier(sku) and quantity.isascii() and quantity.isdigit() and len(quantity) < 6:
                found[sku] = min(int(quantity), QUANTITY_MAX)
        return [Wanted(sku, quantity) for sku, quantity in found.items() if quantity]

    def keep_guest_cart(self, lines: list[Wanted]) -> None:
        """Raises ``Problem`` for what is no sku, and for more than a browser keeps: it would drop the whole change."""
        for line in lines:
            if not is_identifier(line.sku):
                raise refused(UnknownSku(short(line.sku)))
        text = "/".join(f"{line.sku}={line.quantity}" for line in lines)
        if len(lines) > LINES_MAX or len(text) > GUEST_CART_CHARS_MAX:
            raise Problem(
                422, "CartFull", "Your cart is full, so nothing was put into it. Order what is in it first, or log in."
            )
        self.cookies[GUEST_CART] = text

    async def cart(self) -> answers.CartAnswer:
        if self.visitor is not None:
            return await self.ask(queries.CartQuery(self.visitor.customer), answers.CartAnswer)
        lines = self.guest_cart()
        if not lines:
            return NOTHING_IN_IT
        return await self.ask(queries.CartQuery("", lines), answers.CartAnswer, consistency="stale")

    async def products(self, skus: set[str]) -> dict[str, answers.ProductAnswer]:
        """Many at once, as a cart of them has them: an order may have a hundred, and a desk's page fifty orders."""
        found: dict[str, answers.ProductAnswer] = {}
        wanted = [Wanted(sku, 1) for sku in sorted(skus)]
        for start in range(0, len(wanted), LINES_MAX):
            cart = await self.ask(queries.CartQuery("", wanted[start : start + LINES_MAX]), answers.CartAnswer)
            found.update((line.product.sku, line.product) for line in cart.lines)
        return found

    # --- answers ---

    async def page(self, template: str, status: int = 200, **context: Any) -> Response:
        """A page with what every page shows."""
        if "cart" not in context:
            context["cart"] = await self.cart()
        text = ENVIRONMENT.get_template(template).render(
            visitor=self.visitor, path=self.request.url.path, form=self.form, **context
        )
        return HTMLResponse(text, status)

    def go(self, path: str) -> Response:
        """After a form: a page of its own, so that a reload sends nothing again."""
        return RedirectResponse(path, 303)


class SignInFirst(Exception):
    """The page is for customers."""


Act = Callable[[View], Awaitable[Response]]


def page_endpoint(act: Act, service: Service, who: Who, *, is_https: bool) -> Callable[[Request], Awaitable[Response]]:
    """``act`` with everything around it: who asks, what came, what may go wrong."""

    async def endpoint(request: Request) -> Response:
        view = View(service, request, None, {})
        try:
            cookie = request.cookies.get(SESSION)
            view.token = await service.visitors.who(cookie) if cookie else None
            if request.method == "POST":
                check_origin(request)
                view.form = await read_form(request)
            if who is Who.MERCHANT and not (view.visitor and view.visitor.is_merchant):
                if view.visitor is None:
                    raise SignInFirst
                raise Problem(403, "MerchantsOnly", "This page is for the merchant.")
            response = await act(view)
        except SignInFirst:
            where = request.url.path if request.method == "GET" else "/cart"
            response = view.go(f"/sign-in?next={quote(where)}")
        except TOLD as error:
            response = error_page(problem_of(error), request, view.visitor, view.form)
        return dressed(response, view, is_https=is_https)

    return endpoint


def check_origin(request: Request) -> None:
    """Raises ``Problem`` 403 for a form that another site sent."""
    site = request.headers.get("sec-fetch-site")
    origin = request.headers.get("origin")
    is_ours = (
        site in ("same-origin", "none") if site else origin in (None, f"{request.url.scheme}://{request.url.netloc}")
    )
    if not is_ours:
        raise Problem(403, "ForeignForm", "This form was sent by another site, so nothing was done.")


async def read_form(request: Request) -> dict[str, str]:
    """Raises ``Problem`` if it is too large, not whole, or no form."""
    kind = request.headers.get("content-type", FORM).partition(";")[0].strip().lower()
    if kind != FORM:
        raise Problem(415, "NotAForm", f"Send this form as {FORM}; nothing was done.")
    body = await read_body(request.receive)
    pairs = parse_fields(body.decode("utf-8"), FIELDS_MAX)
    return {name: values[-1] for name, values in pairs.items()}


def error_page(
    problem: Problem, request: Request, visitor: Visitor | None = None, form: Mapping[str, str] = NO_FORM
) -> Response:
    """What happened, what became of the money, and what to do.

    A page that failed for the moment loads itself again. A form that did stands here as it was sent, with its ids: made
    anew it would be another one, and happen twice. What is secret is written on no page, and typed again.
    """
    template = ENVIRONMENT.get_template("problem.html")
    is_retried = problem.status == 503 and request.method == "GET"
    text = template.render(
        visitor=visitor,
        path=request.url.path,
        cart=None,
        problem=problem,
        is_retried=is_retried,
        form=NO_FORM if SECRET & form.keys() else form,
    )
    headers = {name.decode(): value.decode() for name, value in problem.headers() if name == b"retry-after"}
    return HTMLResponse(text, problem.status, headers | SAFETY | {"cache-control": "no-store"})


def dressed(response: Response, view: View, *, is_https: bool) -> Response:
    """Cookies and the headers of every page."""
    if view.token is not None and SESSION not in view.cookies:
        renewed = view.service.visitors.renewed(view.token)
        if renewed is not None:
            view.cookies[SESSION] = renewed
    for name, value in view.cookies.items():
        cookie: SimpleCookie = SimpleCookie()
        cookie[name] = value
        cookie[name].update({"path": "/", "samesite": "Lax", "max-age": str(COOKIE_S if value else 0)})
        cookie[name]["httponly"] = True
        if is_https:
            cookie[name]["secure"] = True
        response.headers.append("set-cookie", cookie[name].OutputString())
    response.headers.update(SAFETY)
    response.headers["cache-control"] = "no-store" if view.visitor else "no-cache"
    return response
