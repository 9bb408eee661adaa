"""``shop webhooks``: deliver the shop's events to another service over HTTP."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Annotated

import anyio
from cyclopts import Parameter

from replog.cli_kit import DEV_ENDPOINTS, Endpoints, WholeNumber, note
from replog.errors import ConfigError

from .serve import read_secret


def webhooks(
    url: str,
    *,
    secret_file: Annotated[Path, Parameter(metavar="FILE")],
    state: Annotated[Path, Parameter(metavar="FILE")],
    tries: WholeNumber = 10,
    endpoints: Endpoints = DEV_ENDPOINTS,
) -> None:
    """Send the shop's events to a URL as signed webhooks, in order and at least once, until Ctrl-C.

    Example: `shop webhooks https://example.com/events --secret-file hook-secret --state hook-state`

    Args:
        url: The URL to POST each event to. Any status below 300 counts as delivered.
        secret_file: A file with the signing key that the receiver shares, at least 32 characters. Standard Webhooks
            libraries expect `whsec_` followed by base64.
        state: The file that stores the delivery position. Undeliverable events are appended to FILE.dead as JSON lines.
        tries: The number of delivery attempts before an event is skipped.
    """
    from shop_sm.replicas import wait_for_replicas
    from shop_sm.web.services.retrying_client import RetryingShop
    from shop_sm.web.services.webhook_sender import WebhookSender, signing_key

    if not re.match("https?://[^/]", url):
        raise ConfigError(f"{url!r} is not an HTTP or HTTPS URL; write it like https://example.com/events")
    if tries < 1:
        raise ConfigError(f"--tries must be 1 or more, not {tries}")
    secret = signing_key(read_secret(secret_file))

    async def run() -> None:
        from replog.client import connect

        async with connect(endpoints, name="shop webhooks") as log:
            await wait_for_replicas(log)
            courier = WebhookSender(RetryingShop(log), url, secret, state, tries)
            courier.begin()
            note(f"events go to {url}; the delivery position is stored in {state}")
            await courier.deliver_forever()

    anyio.run(run, backend="trio")
