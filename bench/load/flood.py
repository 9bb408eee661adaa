"""A load generator that overloads a node: it submits as fast as its sockets allow and ignores backpressure.

    python -m bench.load.flood --endpoint HOST:PORT --links 4 --batch 256 [--authority DIR]

It speaks the wire protocol directly, because ``replog.Client`` would wait for replies and back off when refused.
"""

import argparse
import gc
import os
from pathlib import Path

import msgspec
import trio

from replog.apply.outcomes import Replies, SequenceGap, SessionOpened, SubmissionRefused
from replog.apply.submission_format import Commands, OpenSession, session_key
from replog.net.dial import dial
from replog.net.link import Link
from replog.net.tls.credentials import credentials_of
from replog.operations.joining import load_authority_class
from replog.wire.client_messages import Submit
from replog.wire.codec import Kind, decode_payload, encode_frame

from .put_machine import encode_put

_VALUE_BYTES = 175
_DIAL_S_MAX = 5.0


class Flood:
    """Floods a node with commands over one connection and one session."""

    def __init__(self, link: Link, batch: int) -> None:
        self._link = link
        self._secret = os.urandom(16)
        self._key = session_key(self._secret)
        self._payloads = [encode_put(b"flood%d" % number, bytes(_VALUE_BYTES)) for number in range(batch)]
        self._session = 0
        self._opened = trio.Event()
        self._next = 1

    async def run(self) -> None:
        """Open a session and submit commands until the node closes the connection."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._link.drain_forever)
            self._submit(msgspec.msgpack.encode(OpenSession(self._key)))
            nursery.start_soon(self._receive_forever)
            await self._opened.wait()
            while not self._link.is_closed:
                first = self._next
                self._next += len(self._payloads)
                self._submit(msgspec.msgpack.encode(Commands(self._session, first, first, self._payloads, self._key)))
                if self._link.unsent_bytes:
                    await self._link.wait_drained()
                await trio.lowlevel.checkpoint()

    def _submit(self, submission: bytes) -> None:
        self._link.write(encode_frame(Kind.CLIENT, [Submit(self._session, submission, self._secret)]))

    async def _receive_forever(self) -> None:
        while True:
            for _, payload in await self._link.receive():
                for message in decode_payload(Kind.NODE, payload, list):
                    match message:
                        case SessionOpened():
                            self._session = message.session
                            self._opened.set()
                        case SequenceGap():
                            self._next = message.expected
                        case SubmissionRefused(first_sequence=first) if first:
                            self._next = min(self._next, first)
                        case Replies():
                            pass


async def _flood(endpoint: str, links: int, batch: int, tls: Path | None) -> None:
    credentials = credentials_of(tls)
    async with trio.open_nursery() as nursery:
        for _ in range(links):
            link, _welcome = await dial(endpoint, b"", "flood", timeout_s=_DIAL_S_MAX, credentials=credentials)
            nursery.start_soon(Flood(link, batch).run)
        gc.disable()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="python -m bench.load.flood", description=__doc__)
    parser.add_argument("--endpoint", required=True)
    parser.add_argument("--links", type=int, default=4)
    parser.add_argument("--batch", type=int, default=256)
    parser.add_argument("--authority", type=Path, help="directory of the CA that issues the client/flood certificate")
    words = parser.parse_args()
    folder = load_authority_class()(words.authority).issue("client", "flood") if words.authority else None
    trio.run(_flood, words.endpoint, words.links, words.batch, folder)
