"""``SitePolicy``: the checks of ``Host`` and ``Origin``, which keep other web sites away from the gateway.

A page can make its visitor's browser send requests to the gateway (cross-site request forgery), which ``Origin``
reveals. It can also point its own host name at the gateway's address (DNS rebinding), which ``Host`` reveals. An IP
address cannot be rebound, so it is always accepted as a host.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Final

from starlette.datastructures import Headers

from .problems import Kind, Problem

_HOST: Final = r"(\[[0-9a-f:.]+\]|[a-z0-9_.-]+)"
_AUTHORITY: Final = re.compile(rf"{_HOST}(:[0-9]{{0,5}})?")
_ORIGIN: Final = re.compile(rf"[a-z][a-z0-9+.-]*://{_HOST}(:[0-9]{{1,5}})?")
_DEFAULT_PORT: Final = re.compile(r"(http://.*):80|(https://.*):443")
PREFLIGHT_HEADERS: Final = {
    "access-control-allow-methods": "GET, POST",
    "access-control-allow-headers": "authorization, content-type, idempotency-key, last-event-id, replog-version",
    "access-control-max-age": "600",
}


class SitePolicy:
    """Decides which host names the gateway answers to, and which other origins may call it.

    Raises:
        TypeError: An argument is one string, and not a list.
        ValueError: A host or origin is malformed.
    """

    def __init__(self, hosts: Iterable[str], origins: Iterable[str]) -> None:
        if isinstance(hosts, str) or isinstance(origins, str):
            raise TypeError("hosts and origins must be lists of strings, not one string")
        self._hosts = {"localhost", *map(_allowed_host, hosts)}
        self._origins = set(map(_allowed_origin, origins))

    def check(self, headers: Headers) -> list[tuple[bytes, bytes]]:
        """Return the CORS headers of the response to a request, or raise the problem that refuses the request."""
        authority = ",".join(headers.getlist("host")).lower()
        host = found[1].removesuffix(".") if (found := _AUTHORITY.fullmatch(authority)) else ""
        if host not in self._hosts and not _is_address(host) and "*" not in self._hosts:
            raise Problem(
                Kind.HOST_NOT_ALLOWED,
                f"the gateway does not answer to the host {authority!r:.100}; allow its name with --allow-host, or in "
                "Gateway(hosts=...)",
            )
        origin = headers.get("origin")
        if origin in self._origins:
            return [
                (b"access-control-allow-origin", origin.encode()),
                (b"access-control-expose-headers", b"retry-after"),
                (b"vary", b"origin"),
            ]
        # The gateway's own origin may be http or https, because a proxy may provide TLS.
        if origin is not None and origin not in (f"http://{authority}", f"https://{authority}"):
            raise Problem(
                Kind.ORIGIN_NOT_ALLOWED,
                f"pages from {origin!r:.100} may not use this gateway; allow them with --allow-origin, or in "
                "Gateway(origins=...)",
            )
        return []


@lru_cache(maxsize=64)
def _is_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host.strip("[]"))
    except ValueError:
        return False
    return True


def _allowed_host(text: str) -> str:
    if text != "*" and not re.fullmatch(_HOST, text.lower()):
        raise ValueError(f"{text!r:.100} is not a host name; write it without a scheme or port, like api.example.com")
    return text.lower().removesuffix(".")


def _allowed_origin(text: str) -> str:
    """Return an origin as a browser sends it."""
    origin = text.lower().removesuffix("/")
    if not _ORIGIN.fullmatch(origin):
        raise ValueError(f"{text!r:.100} is not an origin; write one scheme and host, like https://app.example.com")
    return found[1] or found[2] if (found := _DEFAULT_PORT.fullmatch(origin)) else origin
