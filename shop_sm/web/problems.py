"""RFC 9457 problem documents for the API's refusals and failures."""

import msgspec

from replog.errors import COMMAND_ADVICE, OutcomeUnknown, Overloaded, ReplogError, SessionExpired, Unavailable
from shop_sm import results
from shop_sm.answers import NotFound
from shop_sm.results import Refusal

RETRY_AFTER_S = 1
KEY_PROBLEMS = ("EmptyKey", "InvalidKey", "KeyReused")
"""The errors about an Idempotency-Key. The IETF draft requires that they link to the documentation."""

NOT_FOUND = (results.UnknownSku, results.UnknownCustomer, results.UnknownOrder)
UNPROCESSABLE = (
    results.InvalidField,
    results.DuplicateSku,
    results.MixedCurrencies,
    results.AmountTooLarge,
)


class ProblemDocument(msgspec.Struct):
    """An error response. ``code`` is stable, ``detail`` is for people, and ``instance`` shows the outcome."""

    type: str
    title: str
    status: int
    detail: str
    code: str
    instance: str = ""


class Problem(Exception):
    """An exception that ends a request with a problem document or an error page.

    ``cause`` is what the cluster's client has reported, if the cluster has failed. Error pages show it to merchants.
    """

    def __init__(
        self, status: int, code: str, detail: str, *, instance: str = "", retry_after_s: int = 0, cause: str = ""
    ) -> None:
        super().__init__(detail)
        self.status = status
        self.code = code
        self.detail = detail
        self.instance = instance
        self.retry_after_s = retry_after_s
        self.cause = cause

    def document(self) -> ProblemDocument:
        title = TITLES.get(self.status, "Refused")
        return ProblemDocument(
            f"urn:shop:problem:{self.code}", title, self.status, self.detail, self.code, self.instance
        )

    def headers(self) -> list[tuple[bytes, bytes]]:
        found = []
        if self.retry_after_s:
            found.append((b"retry-after", str(self.retry_after_s).encode()))
        if self.status == 401:
            found.append((b"www-authenticate", b"Bearer"))
        if self.code in KEY_PROBLEMS:
            found.append((b"link", b'</api/openapi.json>; rel="describedby"; type="application/json"'))
        return found


TITLES = {
    400: "Bad request",
    401: "Log in first",
    402: "Payment declined",
    403: "Not allowed",
    404: "Not found",
    405: "Method not allowed",
    408: "Request timed out",
    409: "Refused by the shop",
    412: "Changed by another request",
    413: "Request too large",
    415: "Unsupported media type",
    422: "Invalid input",
    429: "Too many requests",
    431: "Too many headers",
    500: "Internal server error",
    503: "Not done, try again",
    504: "Outcome unknown",
}


def refused(refusal: Refusal | NotFound) -> Problem:
    """Convert a shop refusal to a ``Problem`` whose code is the refusal's class name."""
    if isinstance(refusal, (*NOT_FOUND, NotFound)):
        return Problem(404, type(refusal).__name__, str(refusal))
    if isinstance(refusal, results.ProductChanged | results.CartDiffers):
        return Problem(412, type(refusal).__name__, str(refusal))
    if isinstance(refusal, results.KeyReused):  # its text names the stored form of the key, which may be a digest
        return Problem(
            422, "KeyReused", "This Idempotency-Key was already used for a different request; use a new key."
        )
    status = 422 if isinstance(refusal, UNPROCESSABLE) else 409
    return Problem(status, type(refusal).__name__, str(refusal))


def failed(
    error: ReplogError, instance: str = "", *, again: str = "Send the same request again: it is applied only once"
) -> Problem:
    """Convert a replog error to a ``Problem``: 503 if the command was not applied, 504 if it may have been.

    ``instance`` is the URL at which the client can check the outcome. ``again`` is the advice on retrying.
    """
    # The first sentence gives this attempt's outcome, which an earlier attempt may contradict. The rest says why.
    outcome, _, situation = str(error).removesuffix(COMMAND_ADVICE).partition(". ")
    cause = situation or outcome
    if isinstance(error, Unavailable | Overloaded):
        return Problem(
            503,
            type(error).__name__,
            f"Nothing was done: {error}",
            instance=instance,
            retry_after_s=RETRY_AFTER_S,
            cause=cause,
        )
    if isinstance(error, OutcomeUnknown | SessionExpired):
        where = f" Check the outcome at {instance}." if instance else ""
        detail = f"The request may or may not have been applied.{where} {again}."
        return Problem(504, "OutcomeUnknown", detail, instance=instance, retry_after_s=RETRY_AFTER_S, cause=cause)
    return Problem(500, type(error).__name__, str(error))
