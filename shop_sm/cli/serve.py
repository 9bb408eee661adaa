"""``shop serve``: one web process of the shop. Start as many as there is need for, with one secret."""

from __future__ import annotations

import os
import secrets
from pathlib import Path
from typing import Annotated

from cyclopts import Parameter

from replog.cli_kit import DEV_ENDPOINTS, Endpoints, WholeNumber, note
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

    Parameters
    ----------
    host
        Address to listen on.
    port
        Port to listen on.
    shared_port
        Several web processes listen on this port, and each connection goes to one of them.
    secret_file
        Signs sessions: the same file for every web process, 32 characters or more. Without it sessions end with this
        process, and no other knows them.
    payments
        Where the test provider writes what it was asked for, a line of JSON each. It takes no money.
    https
        People reach the shop over HTTPS, through a proxy in front of this process.
    """
    try:
        from shop_sm.web.app import WebOptions
        from shop_sm.web.server import listening, serve_forever
        from shop_sm.web.services.payments import TestProvider
    except ModuleNotFoundError as error:
        raise ConfigError(
            f"{error.name} is not installed; pip install 'replog[web]' brings what the web needs"
        ) from None

    options = WebOptions(endpoints, read_secret(secret_file), TestProvider(payments), is_https=https)
    listener = listening(host, port, is_shared=shared_port)
    note(f"the shop is at http://{host}:{listener.getsockname()[1]}/, its API at /api/openapi.json")
    serve_forever(options, listener)


def read_secret(path: Path | None) -> str:
    """Raises ``ConfigError`` for a file that can't be read, or a secret that can be guessed."""
    if path is None:
        return secrets.token_hex(32)
    try:
        text = path.read_text("utf-8").strip()
    except (OSError, UnicodeDecodeError) as error:
        raise ConfigError(f"--secret-file {path} can't be read: {error}") from None
    if len(text) < SECRET_CHARS_MIN:
        raise ConfigError(
            f"--secret-file {path} holds {len(text)} characters; write at least {SECRET_CHARS_MIN} random ones, as "
            f"`head -c 32 /dev/urandom | base64` prints them"
        )
    return text


def new_secret_file(folder: Path) -> Path:
    """A secret of its own for the web processes of one cluster, made once."""
    path = folder / "web-secret"
    if not path.exists():
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        with os.fdopen(descriptor, "w", encoding="utf-8") as file:
            file.write(secrets.token_hex(32) + "\n")
    return path
