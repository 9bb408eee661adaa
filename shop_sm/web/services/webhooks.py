"""Tells another program what happens in the shop: each event as a signed request, in order, at least once.

Signatures are those of Standard Webhooks (``webhook-id``, ``webhook-timestamp``, ``webhook-signature``), for which
every language has a library. How far it came stands in a file, so it goes on after a restart where it was: if the shop
has the same event there. One that was begun anew or restored gives its numbers a second time.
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

from replog.errors import ClusterReplaced, ConfigError, ReplogError
from shop_sm.answers import EventAnswer, EventsPage
from shop_sm.commands import OpenFeed
from shop_sm.queries import EventsQuery

from .json_lines import append_line, open_lines
from .retrying_client import WITHIN_S, PatientShop

TIMEOUT_S = 10.0
LETTERS_MAX = 100
KEY_PREFIX = "whsec_"
DONE = re.compile(r"([0-9]{1,16})(?: ([0-9a-f]{16}))?")
"""The last event's number, and what it was (``mark_of``); a person may write the number alone."""


def body_of(event: EventAnswer) -> bytes:
    fields = {"subject": event.subject, "customer": event.customer, "at_ms": event.at_ms}
    return json.dumps({"number": event.number, "type": event.kind, "data": fields}).encode()


def mark_of(event: EventAnswer) -> str:
    """Tells it from the event that another shop has under the same number."""
    return hashlib.sha256(body_of(event)).hexdigest()[:16]


def signed_headers(secret: bytes, number: int, body: bytes, at_s: int) -> dict[str, str]:
    """``number`` is the event's: a receiver that has seen it may leave the second one out."""
    name = f"event-{number}"
    signature = hmac.digest(secret, f"{name}.{at_s}.".encode() + body, "sha256")
    return {
        "content-type": "application/json",
        "webhook-id": name,
        "webhook-timestamp": str(at_s),
        "webhook-signature": f"v1,{base64.b64encode(signature).decode()}",
    }


def signing_key(secret: str) -> bytes:
    """``whsec_`` and base64 is how the libraries of Standard Webhooks are told a key; anything else is one as it is.

    Raises ``ConfigError``.
    """
    if not secret.startswith(KEY_PREFIX):
        return secret.encode()
    try:
        return base64.b64decode(secret.removeprefix(KEY_PREFIX), validate=True)
    except ValueError:
        raise ConfigError(f"the secret begins with {KEY_PREFIX}, but base64 does not follow") from None


class _Unmoved(urllib.request.HTTPRedirectHandler):
    """Follows nobody elsewhere: a POST would arrive there as a GET, without the event, and count as delivered."""

    def redirect_request(self, *where: object) -> None:
        """None refuses it, and the status is an error like any other."""


OPENER = urllib.request.build_opener(_Unmoved)


def post(url: str, body: bytes, headers: dict[str, str]) -> str:
    """Answers what went wrong, or nothing."""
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
class Courier:
    """Delivers the events of one shop to one URL.

    Parameters
    ----------
    state: the file that holds the number of the last event that is done with, and its mark.
    tries: after so many an event goes to the dead letters, a line of JSON each in ``STATE.dead``, and the next is due.
    pause_s: before the second try; it doubles each time, to a minute.
    """

    shop: PatientShop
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
        """The last event that is done with, and its mark. Raises ``ConfigError`` for a file that says something
        else."""
        if self.state.exists() and not self.state.is_file():
            raise ConfigError(
                f"{self.state} is a device or a folder, and a file would take its place; name another one"
            )
        text = self._text()
        done = DONE.fullmatch(text or "0")
        if done is None:
            raise ConfigError(
                f"{self.state} holds no event's number but {text[:20]!r}; write there the last one that was delivered, "
                "or remove it to begin with the oldest that is kept"
            )
        return int(done[1]), done[2] or ""

    def _text(self) -> str:
        """Empty before it has met the shop: then it begins with the oldest event that is kept, and has missed none."""
        return self.state.read_text("utf-8", "replace").strip() if self.state.exists() else ""

    def begin(self) -> None:
        """Raises what would keep it from remembering, before anything is sent: ``ConfigError``, ``OSError``."""
        self.done_through()
        self._write(self._text())

    async def deliver_forever(self, look_interval_s: float = 0.5) -> None:
        """Runs until it is cancelled; while the shop does not answer it waits.

        Raises ``ConfigError`` and ``ClusterReplaced`` if it is not the shop any more whose events were delivered.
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
        """The next page of events; answers how many. Raises ``ConfigError`` if they are another shop's."""
        after, mark = self.done_through()
        page = await self.shop.ask(EventsQuery(max(after - 1, 0), LETTERS_MAX + 1), within_s=WITHIN_S)
        assert isinstance(page, EventsPage), page
        self._check_same(after, mark, page)
        if not self._text():
            self._keep(max(page.first - 1, 0))
        elif after < page.first - 1:
            await self._bury(f"events {after + 1} to {page.first - 1} are not kept any more", None)
            self._keep(page.first - 1)
        events = [event for event in page.events if event.number > after][:LETTERS_MAX]
        for event in events:
            await self._deliver(event)
            self._keep(event.number, mark_of(event))
        return len(events)

    def _check_same(self, after: int, mark: str, page: EventsPage) -> None:
        """The last event that was delivered is there, and is the same, if it is kept still."""
        marks = {event.number: mark_of(event) for event in page.events[:1]}
        if after >= max(page.next_event, 1) or (mark and marks.get(after, mark) != mark):
            raise ConfigError(
                f"{self.state} says that event {after} was delivered, and this shop has another one there or has not "
                "come so far: it was restored or begun anew. Tell the receiver that numbers come a second time, and "
                "write into the file behind which event to go on, 0 for all that are kept"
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
        await self._bury(problem, json.loads(body))

    async def _bury(self, problem: str, event: object) -> None:
        async with open_lines(self.dead_letters) as file:
            append_line(file, {"problem": problem, "event": event})
            file.flush()
            os.fsync(file.fileno())  # before the number that is behind it

    def _keep(self, number: int, mark: str = "") -> None:
        self._write(f"{number} {mark}".strip())

    def _write(self, text: str) -> None:
        """All of the new text or the old one, whenever the process dies or the power fails."""
        new = self.state.with_name(f"{self.state.name}.new")
        with new.open("w", encoding="utf-8") as file:
            file.write(text)
            file.flush()
            os.fsync(file.fileno())
        os.replace(new, self.state)
