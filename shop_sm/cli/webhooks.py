"""``shop webhooks``: tells another program what happens in the shop."""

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
    """Send each event of the shop to a URL, signed, in order and at least once, until Ctrl-C.

    Parameters
    ----------
    url
        Where a POST with the event goes; any status below 300 takes it.
    secret_file
        Signs the requests, as Standard Webhooks has it: 32 characters or more, which the receiver knows too. Its
        library wants whsec_ and base64, so write it like that.
    state
        Remembers how far it came. What could not be delivered is beside it, in FILE.dead, a line of JSON each.
    tries
        How often an event is sent before it is left behind.
    """
    from shop_sm.replicas import wait_for_replicas
    from shop_sm.web.services.retrying_client import PatientShop
    from shop_sm.web.services.webhooks import Courier, signing_key

    if not re.match("https?://[^/]", url):
        raise ConfigError(f"{url!r} is no URL to send to; write it like https://example.com/events")
    if tries < 1:
        raise ConfigError(f"--tries is {tries}; write 1 or more")
    secret = signing_key(read_secret(secret_file))

    async def run() -> None:
        from replog.client import connect

        async with connect(endpoints, name="shop webhooks") as log:
            await wait_for_replicas(log)
            courier = Courier(PatientShop(log), url, secret, state, tries)
            courier.begin()
            note(f"events go to {url}; how far it came is in {state}")
            await courier.deliver_forever()

    anyio.run(run, backend="trio")
