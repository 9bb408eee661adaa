"""``TokenFile``: bearer tokens from a TOML file, which has one table for each caller.

    [billing]
    token = "..."
    roles = ["read", "write"]

``token`` may be a list, so that a caller can change its token and keep its idempotency keys. No error shows a token.
"""

import base64
import hashlib
import re
import time
import tomllib
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from starlette.requests import Request

from replog.errors import ConfigError
from replog.process.logger import Logger
from replog.support.text_file_decoding import read_text

from .callers import Caller

TOKEN_CHARACTERS_MIN: Final = 16
RELOAD_INTERVAL_S: Final = 1.0
_TOKEN: Final = re.compile(r"[A-Za-z0-9._~+/-]+=*")
"""The syntax of a bearer token (RFC 6750)."""
_EXAMPLE: Final = 'each caller is a line [NAME], then token = "..." and roles = ["read", "write"] on lines of their own'
_log: Final = Logger(__name__)


class TokenFile:
    """Authenticates requests by the tokens in a file, and follows changes to the file.

    Raises:
        ConfigError: The file is unreadable, invalid or has no token.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._callers = self._read()
        self._read_at_s = time.monotonic()
        self._failure = ""

    def __call__(self, request: Request) -> Caller | None:
        if time.monotonic() - self._read_at_s >= RELOAD_INTERVAL_S:
            self._reload()
        return self._callers.get(_digest(_token_in(request.headers.get("authorization", ""))))

    def _reload(self) -> None:
        """Read the file again. While it is invalid, no token is accepted: the edit may have been a revocation."""
        self._read_at_s = time.monotonic()
        try:
            self._callers = self._read()
            self._failure = ""
        except ConfigError as error:
            if str(error) != self._failure:
                _log.error("gateway_tokens_refused", reason=str(error))
            self._callers = {}
            self._failure = str(error)

    def _read(self) -> dict[bytes, Caller]:
        """Return the callers by the hashes of their tokens. The time of a lookup then reveals no token."""
        try:
            entries = tomllib.loads(read_text(self._path))
        except OSError as error:
            raise ConfigError(f"cannot read the tokens file {self._path}: {error.strerror}.") from None
        except (tomllib.TOMLDecodeError, RecursionError) as error:
            position = re.search(r"\(at ([^()]*)\)$", str(error))
            where = f" at {position[1]}" if position else ""
            cause = "repeats a name or key" if str(error).startswith("Cannot") else "is not valid TOML"
            raise ConfigError(
                f"{self._path} {cause}{where}; {_EXAMPLE}, with straight quotes and plain spaces."
            ) from None
        callers: dict[bytes, Caller] = {}
        for number, (name, entry) in enumerate(entries.items(), 1):
            if not isinstance(entry, dict):
                raise ConfigError(f"{self._path}: entry {number} is not below a line [NAME]; {_EXAMPLE}.")
            try:
                tokens = _tokens_of(entry)
                caller = Caller(name, entry["roles"])
            except ValueError as error:
                # An entry without a token is named by its number: the user may have put the token in place of the name.
                where = f"[{name:.100}]" if "token" in entry else f"entry {number}"
                raise ConfigError(f"{self._path}: {where}: {error}.") from None
            for token in tokens:
                if (other := callers.setdefault(_digest(token), caller)) is not caller:
                    raise ConfigError(
                        f"{self._path}: [{other.name}] and [{name}] have the same token; give each its own."
                    )
        if not callers:
            raise ConfigError(f"{self._path} has no token; {_EXAMPLE}.")
        return callers


def _is_token(value: object) -> bool:
    return isinstance(value, str) and len(value) >= TOKEN_CHARACTERS_MIN and _TOKEN.fullmatch(value) is not None


def _tokens_of(entry: dict[str, Any]) -> list[str]:
    if any(isinstance(value, dict) for value in entry.values()):
        raise ValueError('a name with a dot needs quotes, as in ["billing.eu"]')
    if entry.keys() != {"token", "roles"}:
        raise ValueError(
            'a caller must have exactly the keys token and roles, as in token = "..." and roles = ["read"]'
        )
    tokens = entry["token"] if isinstance(entry["token"], list) else [entry["token"]]
    if not all(map(_is_token, tokens)):
        raise ValueError(
            f"a token must be a string of at least {TOKEN_CHARACTERS_MIN} letters, digits or -._~+/ without spaces; "
            "create one with `openssl rand -hex 32`"
        )
    return tokens


def _token_in(authorization: str) -> str:
    """Return the bearer token in an ``Authorization`` header, or the password of Basic authentication, or ""."""
    scheme, _, credentials = authorization.partition(" ")
    match scheme.lower():
        case "bearer":
            return credentials.strip()
        case "basic":
            with suppress(ValueError):
                return base64.b64decode(credentials).decode().partition(":")[2]
    return ""


def _digest(token: str) -> bytes:
    return hashlib.sha256(token.encode()).digest()
