"""What went wrong, as RFC 9457 has it: one problem document for every refusal and every failure of the API."""

from __future__ import annotations

import msgspec

from replog.errors import OutcomeUnknown, Overloaded, ReplogError, SessionExpired, Unavailable
from shop_sm import results
from shop_sm.answers import NotFound
from shop_sm.results import Refusal

RETRY_AFTER_S = 1

NOT_FOUND = (results.UnknownSku, results.UnknownCustomer, results.UnknownOrder)
NOT_MEANT = (
    results.InvalidField,
    results.DuplicateSku,
    results.MixedCurrencies,
    results.KeyReused,
    results.AmountTooLarge,
)


class ProblemDocument(msgspec.Struct):
    """``code`` is for programs and never changes, ``detail`` is for people; ``instance`` is where to look."""

    type: str
    title: str
    status: int
    detail: str
    code: str
    instance: str = ""


class Problem(Exception):
    """Ends a request with a problem document."""

    def __init__(self, status: int, code: str, detail: str, *, instance: str = "", retry_after_s: int = 0) -> None:
        super().__init__(detail)
        self.status = status
        self.code = code
        self.detail = detail
        self.instance = instance
        self.retry_after_s = retry_after_s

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
        return found


TITLES = {
    400: "Not understood",
    401: "Log in first",
    403: "Not allowed",
    404: "Not there",
    405: "Not possible here",
    408: "Too slow",
    409: "Refused by the shop",
    412: "Changed meanwhile",
    413: "Too large",
    415: "Not of the kind that is taken",
    422: "Can't be meant",
    429: "Too often",
    431: "Too many headers",
    500: "Our mistake",
    503: "Not done, try again",
    504: "Outcome unknown",
}


def refused(refusal: Refusal | NotFound) -> Problem:
    """A refusal keeps its name as the code."""
    if isinstance(refusal, (*NOT_FOUND, NotFound)):
        return Problem(404, type(refusal).__name__, str(refusal))
    if isinstance(refusal, results.ProductChanged):
        return Problem(412, "ProductChanged", str(refusal))
    status = 422 if isinstance(refusal, NOT_MEANT) else 409
    return Problem(status, type(refusal).__name__, str(refusal))


def failed(
    error: ReplogError, instance: str = "", *, again: str = "Send the same request again: it counts once"
) -> Problem:
    """503 was not done; 504 may have been, and ``instance`` tells. ``again`` says whether one may simply repeat it."""
    if isinstance(error, Unavailable | Overloaded):
        return Problem(
            503, type(error).__name__, f"Nothing was done: {error}", instance=instance, retry_after_s=RETRY_AFTER_S
        )
    if isinstance(error, OutcomeUnknown | SessionExpired):
        where = f" {instance} tells what became of it." if instance else ""
        detail = f"It may have been done or not.{where} {again}."
        return Problem(504, "OutcomeUnknown", detail, instance=instance, retry_after_s=RETRY_AFTER_S)
    return Problem(500, type(error).__name__, str(error))
