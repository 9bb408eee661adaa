"""``Caller``: who sent a request, and what they may do."""

from collections.abc import Awaitable, Callable, Collection
from typing import Final

import attrs
from starlette.requests import Request

from replog.net.local_accounts import account_refusal

from .problems import Kind, Problem

CALLER_ROLES: Final = ("read", "write")
SCOPE_KEY: Final = "replog.caller"


@attrs.frozen
class Caller:
    """An authenticated caller of a ``Gateway``.

    Raises:
        ValueError: The name is empty, or a role is unknown.
    """

    name: str = attrs.field()
    """Identifies the caller. Callers with the same name share their idempotency keys and their limit of streams."""
    roles: Collection[str] = attrs.field(default=CALLER_ROLES)
    """``"read"`` allows queries and watches, and ``"write"`` allows commands. The default is both."""

    @name.validator
    def _check_name(self, _attribute: object, name: object) -> None:
        if not isinstance(name, str) or not name:
            raise ValueError(f"a caller's name must be a string that is not empty, not {name!r:.100}")

    @roles.validator
    def _check_roles(self, _attribute: object, roles: object) -> None:
        collection_types = (list, tuple, set, frozenset)
        if not isinstance(roles, collection_types) or not all(role in CALLER_ROLES for role in roles):
            raise ValueError('roles must be a list of "read" and "write", as in ["read"]')


type Authenticate = Callable[[Request], Caller | Awaitable[Caller | None] | None]


async def identify(authenticate: Authenticate, request: Request) -> Caller:
    """Return the ``Caller`` who sent a request. Raise a 401 ``Problem`` if ``authenticate`` returns None."""
    found = authenticate(request)
    caller = await found if isinstance(found, Awaitable) else found
    if caller is None:
        # A browser cannot send a bearer token, but asks its user for a password after a Basic challenge.
        accept = request.headers.get("accept", "")
        has_credentials = "authorization" in request.headers
        is_browser = "text/html" in accept or ("text/event-stream" in accept and not has_credentials)
        challenge = f'{"Basic" if is_browser else "Bearer"} realm="replog"'
        detail = "send a valid token in the header `Authorization: Bearer TOKEN`, or in a browser as the password"
        raise Problem(Kind.UNAUTHENTICATED, detail, {"www-authenticate": challenge})
    if not isinstance(caller, Caller):
        raise TypeError(f"authenticate must return a replog.gateway.Caller or None, not {type(caller).__name__}")
    return caller


async def local_caller(request: Request) -> Caller:
    """Authenticate a caller of a gateway without tokens, which listens on loopback, by its account."""
    try:
        refusal = await account_refusal(request.scope["server"], request.scope["client"])
    except OSError as error:
        raise Problem(Kind.UNAVAILABLE, f"cannot identify the caller's account: {error.strerror}") from error
    if refusal:
        raise Problem(Kind.FORBIDDEN, f"the gateway has no tokens, so {refusal}, or start the gateway with --tokens")
    return Caller("anonymous")


def caller_of(request: Request, role: str = "") -> Caller:
    """Return the caller that the gateway has authenticated. Raise a problem if they lack ``role``."""
    caller: Caller = request.scope[SCOPE_KEY]
    if role and role not in caller.roles:
        raise missing_role_error(caller, role)
    return caller


def missing_role_error(caller: Caller, role: str) -> Problem:
    return Problem(Kind.FORBIDDEN, f"this request needs the role {role}, which the caller {caller.name!r:.100} lacks")
