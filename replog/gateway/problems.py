"""The gateway's errors, as RFC 9457 problem documents.

The status tells a caller what happened to a command. After 502 or 504 it may have been applied, as when a proxy sends
these. After any other error it was not applied.
"""

import enum
import json
from collections.abc import Mapping
from typing import Any, Final

from starlette.responses import Response

from replog import errors
from replog.service.versions.omitted_field_check import OmittedField

MEDIA_TYPE: Final = "application/problem+json"
TYPE_PREFIX: Final = "urn:replog:problem:"
_OMITTED_FIELD: Final = f"{OmittedField.__name__}: "


class Kind(enum.Enum):
    """A problem type, with its status and its title. Its name is part of the ``type`` URI, and so is permanent."""

    MALFORMED_REQUEST = 400, "The request is malformed"
    INVALID_ARGUMENTS = 400, "The arguments do not fit the method"
    UNAUTHENTICATED = 401, "The request has no valid credentials"
    FORBIDDEN = 403, "The caller lacks a role"
    ORIGIN_NOT_ALLOWED = 403, "The origin is not allowed"
    NOT_FOUND = 404, "There is no such method, table or path"
    METHOD_NOT_ALLOWED = 405, "The HTTP method is not allowed"
    REQUEST_TIMEOUT = 408, "The request arrived too slowly"
    REJECTED = 409, "The method rejected the call"
    OMITTED_FIELD = 409, "The call would reset a field that it leaves out"
    TOO_LARGE = 413, "The request is too large"
    UNSUPPORTED_MEDIA_TYPE = 415, "The body must be JSON"
    HOST_NOT_ALLOWED = 421, "The host name is not allowed"
    KEY_REUSED = 422, "The idempotency key was used for another call"
    TOO_MANY_STREAMS = 429, "Too many streams are open"
    HEADERS_TOO_LARGE = 431, "The headers are too large"
    METHOD_FAILED = 500, "The method raised an exception"
    NOT_SUPPORTED = 501, "The cluster does not support the request"
    RESULT_UNAVAILABLE = 502, "The command ran, but its result cannot be shown"
    GATEWAY_FAILED = 502, "The gateway failed"
    UNAVAILABLE = 503, "The cluster cannot serve the request now"
    OUTCOME_UNKNOWN = 504, "The command may have been applied"

    def __init__(self, status: int, title: str) -> None:
        self.status = status
        self.title = title

    @property
    def uri(self) -> str:
        return TYPE_PREFIX + self.name.lower().replace("_", "-")


class Problem(Exception):
    """An exception that ends a request with a problem document.

    Args:
        detail: What failed and what to do, for people.
        headers: Further headers of the response.
        members: Further members of the document.
    """

    def __init__(self, kind: Kind, detail: str, headers: Mapping[str, str] = {}, **members: Any) -> None:
        super().__init__(detail)
        self.kind = kind
        self.status = kind.status
        self.detail = detail
        self.members = members
        self.headers = {"retry-after": "1", **headers} if kind.status in (429, 503) else headers

    def document(self) -> dict[str, Any]:
        kind = self.kind
        return {"type": kind.uri, "title": kind.title, "status": kind.status, "detail": self.detail, **self.members}

    def body(self) -> bytes:
        return json.dumps(self.document(), separators=(",", ":")).encode()

    def response(self) -> Response:
        return Response(self.body(), self.status, self.headers, MEDIA_TYPE)


def problem_of(error: errors.ReplogError) -> Problem:
    """Return the problem for an error of the client.

    Unless the error guarantees that the command was not applied, the problem says that it may have been.
    """
    match error:
        case errors.CommandFailed() if error.text.startswith(_OMITTED_FIELD):
            detail = f"{error.text.removeprefix(_OMITTED_FIELD)}. Nothing was changed"
            return Problem(Kind.OMITTED_FIELD, detail, name=OmittedField.__name__, args=[], fields={})
        case errors.CommandFailed():
            return Problem(Kind.METHOD_FAILED, f"{error.text or error}; nothing was changed")
        case errors.CommandTooLarge():
            return Problem(Kind.TOO_LARGE, str(error))
        case errors.NotAllowed():
            return Problem(Kind.FORBIDDEN, f"the cluster refused the gateway's own identity: {error}")
        case errors.Unavailable() | errors.Overloaded() | errors.StorageFull() | errors.Refused():
            return Problem(Kind.UNAVAILABLE, str(error))
    return Problem(
        Kind.OUTCOME_UNKNOWN,
        f"{str(error).removesuffix(errors.COMMAND_ADVICE)} Repeat the request with the same Idempotency-Key. Without a "
        "key, a repeat could apply the command twice.",
    )
