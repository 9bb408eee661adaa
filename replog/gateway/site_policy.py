"""``SitePolicy``: the checks of ``Host`` and ``Origin``, which keep other web sites away from the gateway.

A page can make its visitor's browser send requests to the gateway (cross-site request forgery), which ``Origin``
reveals. It can also point its own host name at the gateway's address (DNS rebinding), which ``Host`` reveals. An IP
address cannot be rebound, so it is always accepted as a host.
"""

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
_HEADER_NAME: Final = re.compile(r"[a-z0-9!#$%&'*+.^_`|~-]+")
_OWN_HEADERS: Final = ("authorization", "content-type", "idempotency-key", "last-event-id", "replog-version")
_PROXY_ADVICE: Final = "A proxy should pass Host on unchanged, in nginx with `proxy_set_header Host $http_host`"


class SitePolicy:
    """Decides which host names the gateway answers to, and which other origins may call it.

    Raises:
        TypeError: An argument is one string, and not a list.
        ValueError: A host or origin is malformed, or credentials are allowed for no origin.
    """

    def __init__(self, hosts: Iterable[str], origins: Iterable[str], *, allow_credentials: bool = False) -> None:
        if isinstance(hosts, str) or isinstance(origins, str):
            raise TypeError("hosts and origins must be lists of strings, not one string")
        if not isinstance(allow_credentials, bool):
            raise TypeError(f"allow_credentials must be True or False, not {type(allow_credentials).__name__}")
        self._hosts = {"localhost", *map(_allowed_host, hosts)}
        self._origins = set(map(_allowed_origin, origins))
        if allow_credentials and not self._origins:
            raise ValueError(
                "credentials are allowed, but no origin is; add --allow-origin, or Gateway(origins=...) in Python"
            )
        self._cors_headers = [(b"access-control-expose-headers", b"retry-after"), (b"vary", b"origin")]
        if allow_credentials:
            self._cors_headers.append((b"access-control-allow-credentials", b"true"))

    def check(self, headers: Headers) -> list[tuple[bytes, bytes]]:
        """Return the CORS headers of the response to a request, or raise the problem that refuses the request."""
        authority = ",".join(headers.getlist("host")).lower()
        host = _host_of(authority)
        if host not in self._hosts and not _is_address(host) and "*" not in self._hosts:
            raise Problem(
                Kind.HOST_NOT_ALLOWED,
                f"the gateway does not answer to the host {authority!r:.100}; allow its name with --allow-host, or in "
                f"Gateway(hosts=...). {_PROXY_ADVICE}",
            )
        origin = headers.get("origin")
        if origin in self._origins:
            return [(b"access-control-allow-origin", origin.encode()), *self._cors_headers]
        if origin is not None and not self._is_own(origin, authority, headers.get("sec-fetch-site")):
            raise Problem(
                Kind.ORIGIN_NOT_ALLOWED,
                f"pages from {origin!r:.100} may not use this gateway at {authority!r:.100}; allow them with "
                f"--allow-origin, or in Gateway(origins=...). {_PROXY_ADVICE}",
            )
        return []

    def _is_own(self, origin: str, authority: str, fetch_site: str | None) -> bool:
        """Return whether a request comes from one of the gateway's own pages, although a proxy may have changed Host.

        A browser says so in ``Sec-Fetch-Site``, except over plain HTTP. Without that header, a page on another port of
        the gateway's host may pass as its own. The browser still blocks that page, because it gets no CORS headers.
        """
        scheme, _, page = origin.partition("://")
        is_web = scheme in ("http", "https")  # a proxy may provide TLS
        if is_web and page == authority:
            return True
        if fetch_site is not None or not is_web:
            return fetch_site == "same-origin"
        page_host = _host_of(page)
        is_port_dropped = page_host == authority != ""
        is_own_name = page_host in self._hosts and not _is_unnamed(page_host)
        return is_port_dropped or (is_own_name and _is_unnamed(_host_of(authority)))


def preflight_headers(request_headers: Headers) -> dict[str, str]:
    """Return the headers that answer an allowed origin's preflight request. The page may send any request header."""
    asked = _HEADER_NAME.findall(",".join(request_headers.getlist("access-control-request-headers")).lower())
    return {
        "access-control-allow-methods": "GET, POST",
        "access-control-allow-headers": ", ".join(sorted({*_OWN_HEADERS, *asked})),
        "access-control-max-age": "600",
    }


def _host_of(authority: str) -> str:
    """Return the host of ``host:port``, or "" if that is malformed."""
    return found[1].removesuffix(".") if (found := _AUTHORITY.fullmatch(authority)) else ""


def _is_unnamed(host: str) -> bool:
    return host == "localhost" or _is_address(host)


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
