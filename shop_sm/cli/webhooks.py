"""``shop webhooks``: deliver the shop's events to another service over HTTP."""

import re
from fnmatch import filter as matching
from pathlib import Path
from typing import Annotated

import anyio
from cyclopts import Parameter

from replog.cli.kit import DEV_ENDPOINTS, Endpoints, WholeNumber, print_line, print_note
from replog.errors import ConfigError, Refused
lazy from replog.client import connect
lazy from shop_sm.web.services.event_watch import watch_events
lazy from shop_sm.web.services.retrying_client import RetryingShop
lazy from shop_sm.web.services.webhook_requests import EVENT_TYPES, signing_keys
lazy from shop_sm.web.services.webhook_sender import DELIVERY_TRIES, WebhookSender

from .serve import read_secret

REPLAY = re.compile(r"failed|([1-9][0-9]{0,14})(-([1-9][0-9]{0,14})?)?")
REPLAY_TRIES = 3


def webhooks(
    url: str,
    *,
    secret_file: Annotated[Path, Parameter(metavar="FILE")],
    state: Annotated[Path, Parameter(metavar="FILE")],
    tries: WholeNumber | None = None,
    events: Annotated[str, Parameter(metavar="TYPES")] = "*",
    replay: Annotated[str | None, Parameter(metavar="EVENTS")] = None,
    endpoints: Endpoints = DEV_ENDPOINTS,
) -> None:
    """Send the shop's events to a URL as signed webhooks, in order and at least once, until Ctrl-C.

    Example: `shop webhooks https://example.com/events --secret-file hook-secret --state hook-state`

    Args:
        url: The URL to POST each event to. A 2xx status counts as delivered, and 410 disables delivery.
        secret_file: A file with the secret that the receiver shares: `whsec_` followed by base64, at least 32
            characters in all. During a rotation, put the new and the old secret on separate lines.
        state: The file that stores the delivery position. Undeliverable events are appended to FILE.dead as JSON lines.
        tries: The number of delivery attempts before an event is skipped. The default is 28, which takes three days,
            or 3 with --replay.
        events: The event types to send, separated by commas, such as `order.*,stock.adjusted`.
        replay: Send events again and exit: `failed` for those in FILE.dead, or numbers such as `17`, `17-20` or `17-`.
    """
    if not re.fullmatch(r"https?://[^/\s]\S*", url):
        raise ConfigError(f"{url!r} is not an HTTP or HTTPS URL; write it like https://example.com/events")
    if tries is not None and tries < 1:
        raise ConfigError(f"--tries must be 1 or more, not {tries}")
    types = [pattern.strip() for pattern in events.split(",")]
    for pattern in types:
        if not matching(EVENT_TYPES, pattern):
            raise ConfigError(f"--events {pattern!r} matches no event type; the types are {', '.join(EVENT_TYPES)}")
    span = None if replay is None else parse_replay(replay)
    keys = signing_keys(read_secret(secret_file))

    async def run() -> None:
        async with connect(endpoints, name="shop webhooks") as log:
            sender = WebhookSender(
                RetryingShop(log), url, keys, state, tries or (REPLAY_TRIES if replay else DELIVERY_TRIES), types
            )
            sender.check_not_gone()
            if replay:
                again = sender.events_between(*span) if span else sender.failed_events()
                delivered, failed = await sender.replay(again)
                print_line(f"{delivered:,} delivered, {failed:,} failed")
                if failed:
                    raise Refused(f"{url} did not accept every event; fix the receiver and run this command again")
                return
            sender.begin()
            print_note(f"events go to {url}; the delivery position is stored in {state}")
            await sender.deliver_forever(watch_events(log))

    anyio.run(run, backend="trio")


def parse_replay(text: str) -> tuple[int, int | None] | None:
    """Parse ``--replay`` into its first and last event, where None is the newest. Return None for ``failed``."""
    invalid = f"--replay must be `failed` or event numbers such as 17, 17-20 or 17-, not {text!r}"
    found = REPLAY.fullmatch(text)
    if found is None:
        raise ConfigError(invalid)
    first, range_suffix, last = found.groups()
    if first is None:
        return None
    if not range_suffix:
        return int(first), int(first)
    if not last:
        return int(first), None
    if int(last) < int(first):
        raise ConfigError(invalid)
    return int(first), int(last)
