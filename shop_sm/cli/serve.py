"""``shop serve``: run one web process. Any number of them can serve one shop if they share the secret."""

import os
import secrets
from pathlib import Path
from typing import Annotated

from cyclopts import Parameter

from replog.cli.kit import DEV_ENDPOINTS, Endpoints, WholeNumber, exists, print_note, read_text
from replog.errors import ConfigError

SECRET_CHARS_MIN = 32


def serve(
    *,
    host: str = "127.0.0.1",
    port: WholeNumber = 8080,
    shared_port: bool = False,
    endpoints: Endpoints = DEV_ENDPOINTS,
    secret_file: Annotated[Path | None, Parameter(metavar="FILE")] = None,
    payments: Annotated[Path | None, Parameter(metavar="FILE")] = None,
    https: bool = False,
) -> None:
    """Serve the shop's pages and its HTTP API.

    Example: `shop serve --port 8080 --secret-file web-secret`

    Args:
        host: The address to listen on.
        port: The port to listen on.
        shared_port: Share the port with other web processes (SO_REUSEPORT).
        secret_file: A file with the key that signs login sessions: at least 32 characters, and the same for all web
            processes. Without it, sessions are valid only in this process, until it exits.
        payments: A file in which the test payment provider logs each operation as a line of JSON. No money is charged.
        https: Mark cookies as secure, because users reach the shop through an HTTPS proxy.
    """
    try:
        from shop_sm.web.app import WebOptions
        from shop_sm.web.server import listening, serve_forever
        from shop_sm.web.services.payments import TestProvider
    except ModuleNotFoundError as error:
        raise ConfigError(f"{error.name} is not installed; run: pip install 'replog[web]'") from None

    options = WebOptions(endpoints, read_secret(secret_file), TestProvider(payments), is_https=https)
    listener = listening(host, port, is_shared=shared_port)
    if not shared_port:  # on a shared port, the other processes take the connections until this one is ready
        listener.listen()
    print_note(f"the shop is at http://{host}:{listener.getsockname()[1]}/, its API at /api/openapi.json")
    serve_forever(options, listener)


def read_secret(path: Path | None) -> str:
    """Read a secret, or generate one if ``path`` is None. Raises ``ConfigError`` if it is unreadable or too short."""
    if path is None:
        return secrets.token_hex(32)
    try:
        text = read_text(path).strip()
    except OSError as error:
        raise ConfigError(f"--secret-file {path} can't be read: {error}") from None
    if len(text) < SECRET_CHARS_MIN:
        raise ConfigError(
            f"--secret-file {path} holds {len(text)} characters but must hold at least {SECRET_CHARS_MIN}; "
            "generate a secret with `head -c 32 /dev/urandom | base64`"
        )
    return text


def new_secret_file(directory: Path) -> Path:
    """Return the path of the web processes' secret file, creating it with a random secret if it is missing."""
    path = directory / "web-secret"
    if not exists(path):
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        with os.fdopen(descriptor, "w", encoding="utf-8") as file:
            file.write(secrets.token_hex(32) + "\n")
    return path
