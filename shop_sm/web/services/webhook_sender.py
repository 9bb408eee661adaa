"""Deliver the shop's events as signed webhooks, in order and at least once.

Signatures follow Standard Webhooks (``webhook-id``, ``webhook-timestamp``, ``webhook-signature``), which has libraries
for most languages. The delivery position is stored in a file. Delivery resumes there only if the shop still has the
same event at that position, because a recreated or restored shop reuses event numbers.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import json
import os
import re
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from http.client import HTTPException
from pathlib import Path

import anyio
import anyio.to_thread
import attrs

from replog.cli_kit import fsync_file
from replog.errors import ClusterReplaced, ConfigError, ReplogError
from shop_sm.answers import EventAnswer, EventsPage
from shop_sm.commands import OpenFeed
from shop_sm.queries import EventsQuery

from .json_lines import append_line, open_lines
from .retrying_client import WITHIN_S, RetryingShop

TIMEOUT_S = 10.0
LETTERS_MAX = 100
KEY_PREFIX = "whsec_"
DONE = re.compile(r"([0-9]{1,16})(?: ([0-9a-f]{16}))?")
"""The state file's format: the last event's number and, optionally, its fingerprint (``fingerprint_of``)."""


def body_of(event: EventAnswer) -> bytes:
    fields = {"subject": event.subject, "customer": event.customer, "at_ms": event.at_ms}
    return json.dumps({"number": event.number, "type": event.kind, "data": fields}).encode()


def fingerprint_of(event: EventAnswer) -> str:
    """Return a hash of an event, to distinguish it from another shop's event with the same number."""
    return hashlib.sha256(body_of(event)).hexdigest()[:16]


def signed_headers(secret: bytes, number: int, body: bytes, at_s: int) -> dict[str, str]:
    """Return the signed headers of a webhook. The ID contains the event ``number``, so receivers can deduplicate."""
    name = f"event-{number}"
    signature = hmac.digest(secret, f"{name}.{at_s}.".encode() + body, "sha256")
    return {
        "content-type": "application/json",
        "webhook-id": name,
        "webhook-timestamp": str(at_s),
        "webhook-signature": f"v1,{base64.b64encode(signature).decode()}",
    }


def signing_key(secret: str) -> bytes:
    """Return the signing key for a secret: base64-decoded if it starts with ``whsec_``, and otherwise its UTF-8 bytes.

    Raises ``ConfigError`` if the base64 is invalid.
    """
    if not secret.startswith(KEY_PREFIX):
        return secret.encode()
    try:
        return base64.b64decode(secret.removeprefix(KEY_PREFIX), validate=True)
    except ValueError:
        raise ConfigError(f"the secret begins with {KEY_PREFIX}, but the rest is not valid base64") from None


class _NoRedirectHandler(urllib.request.HTTPRedirectHandler):
    """Disables redirects. A redirected POST would become a GET without the event, yet count as delivered."""

    def redirect_request(self, *where: object) -> None:
        """Return None, which makes urllib treat the redirect as an HTTP error."""


OPENER = urllib.request.build_opener(_NoRedirectHandler)


def post(url: str, body: bytes, headers: dict[str, str]) -> str:
    """POST a webhook. Return an error message, or an empty string on success."""
    try:
        request = urllib.request.Request(url, body, headers, method="POST")
        with OPENER.open(request, timeout=TIMEOUT_S):
            return ""
    except urllib.error.HTTPError as error:  # a status of 300 and more
        with error:
            moved_to = error.headers.get("location", "")
            return f"{error}{f'; send to {moved_to}' if moved_to else ''}"
    except (OSError, ValueError, HTTPException) as error:
        return str(error) or type(error).__name__


@attrs.define
class WebhookSender:
    """Delivers the events of one shop to one URL.

    Attributes:
        state: The file that stores the number and fingerprint of the last processed event.
        tries: The number of attempts before an event is appended to the dead-letter file ``STATE.dead`` and skipped.
        pause_s: The delay before the first retry. It doubles with each retry, up to one minute.
    """

    shop: RetryingShop
    url: str
    secret: bytes
    state: Path
    tries: int = 10
    pause_s: float = 0.5
    send: Callable[[str, bytes, dict[str, str]], str] = post

    @property
    def dead_letters(self) -> Path:
        return self.state.with_name(f"{self.state.name}.dead")

    def done_through(self) -> tuple[int, str]:
        """Return the last processed event's number and fingerprint. Raises ``ConfigError`` for a bad state file."""
        if self.state.exists() and not self.state.is_file():
            raise ConfigError(f"{self.state} is not a regular file; pass a different --state path")
        text = self._text()
        done = DONE.fullmatch(text or "0")
        if done is None:
            raise ConfigError(
                f"{self.state} must hold an event number, not {text[:20]!r}; write the number of the last delivered "
                "event into it, or remove it to start from the oldest retained event"
            )
        return int(done[1]), done[2] or ""

    def _text(self) -> str:
        """Return the state file's content. It is empty on the first run, which starts at the oldest event."""
        return self.state.read_text("utf-8", "replace").strip() if self.state.exists() else ""

    def begin(self) -> None:
        """Check that the state file is valid and writable before sending. Raises ``ConfigError`` or ``OSError``."""
        self.done_through()
        self._write(self._text())

    async def deliver_forever(self, look_interval_s: float = 0.5) -> None:
        """Deliver events until cancelled, and keep retrying while the shop is unavailable.

        Raises ``ConfigError`` or ``ClusterReplaced`` if the shop was restored or replaced since the last delivery.
        """
        is_open = False
        while True:
            try:
                if not is_open:
                    await self.shop.run(OpenFeed(), within_s=WITHIN_S)
                    is_open = True
                done = await self.deliver_some()
            except (ConfigError, ClusterReplaced):
                raise
            except ReplogError:
                done = 0
            if done < LETTERS_MAX:
                await anyio.sleep(look_interval_s)

    async def deliver_some(self) -> int:
        """Deliver the next page of events and return their count. Raises ``ConfigError`` if the shop was replaced."""
        after, fingerprint = self.done_through()
        page = await self.shop.ask(EventsQuery(max(after - 1, 0), LETTERS_MAX + 1), within_s=WITHIN_S)
        assert isinstance(page, EventsPage), page
        self._check_same(after, fingerprint, page)
        if not self._text():
            self._save_position(max(page.first - 1, 0))
        elif after < page.first - 1:
            await self._write_dead_letter(f"events {after + 1} to {page.first - 1} are no longer retained", None)
            self._save_position(page.first - 1)
        events = [event for event in page.events if event.number > after][:LETTERS_MAX]
        for event in events:
            await self._deliver(event)
            self._save_position(event.number, fingerprint_of(event))
        return len(events)

    def _check_same(self, after: int, fingerprint: str, page: EventsPage) -> None:
        """Raise ``ConfigError`` if the last delivered event is beyond the shop's feed or has different content."""
        fingerprints = {event.number: fingerprint_of(event) for event in page.events[:1]}
        if after >= max(page.next_event, 1) or (fingerprint and fingerprints.get(after, fingerprint) != fingerprint):
            raise ConfigError(
                f"{self.state} says that event {after} was delivered, but this shop has a different event or none "
                "with that number: it was restored or recreated. Warn the receiver that event numbers will repeat, "
                "then write the number to resume after into the file (0 for all retained events)"
            )

    async def _deliver(self, event: EventAnswer) -> None:
        body, problem = body_of(event), ""
        for number in range(self.tries):
            headers = signed_headers(self.secret, event.number, body, int(time.time()))
            problem = await anyio.to_thread.run_sync(self.send, self.url, body, headers)
            if not problem:
                return
            if number + 1 < self.tries:
                await anyio.sleep(min(self.pause_s * 2**number, 60.0))
        await self._write_dead_letter(problem, json.loads(body))

    async def _write_dead_letter(self, problem: str, event: object) -> None:
        async with open_lines(self.dead_letters) as file:
            append_line(file, {"problem": problem, "event": event})
            fsync_file(file)  # must be durable before the position moves past this event

    def _save_position(self, number: int, fingerprint: str = "") -> None:
        self._write(f"{number} {fingerprint}".strip())

    def _write(self, text: str) -> None:
        """Replace the state file atomically, so that a crash or power failure leaves the old or the new content."""
        new = self.state.with_name(f"{self.state.name}.new")
        with new.open("w", encoding="utf-8") as file:
            file.write(text)
            fsync_file(file)
        os.replace(new, self.state)
