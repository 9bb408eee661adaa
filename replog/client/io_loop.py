"""What a client has to say and hears, over one connection: many callers, one session.

Commands that wait together leave as one frame, and one frame of replies wakes all their callers. What is said, and what
comes of it, is decided in ``conversation``; here it meets a link, a clock and an event loop.
"""

from __future__ import annotations

import math
import os
import random as random_module
from collections.abc import Callable, Iterator, Sequence

import anyio
import anyio.abc

from replog.errors import ClusterReplaced, ReplogError
from replog.net.dial import Dial
from replog.net.link import Link, LinkClosed
from replog.wire.client_messages import ClientMessage, NodeMessage, Query, Submit
from replog.wire.codec import MESSAGES_MAX, FrameError, Kind, Welcome, decode_payload, encode_frame

from .core.endpoints import Endpoints
from .core.keepalive import Verdict
from .core.protocol import ClientProtocol
from .core.reads import Question, Read
from .options import ClientOptions
from .waiters import Loop, Parked, ParkedCall

DIAL_ERRORS = (OSError, LinkClosed, FrameError, TimeoutError, ValueError, ReplogError)
"""Why a node could not be reached."""
_FAREWELL_S = 0.2
"""How long a client that is left waits for its last words to leave."""

SUBMISSION_BYTES_MAX = 2**20
"""Of a node that does not say what it takes."""

GROUP_CALLS = 512
"""So many calls leave at once, though more callers may be ready: the leader and its disk begin meanwhile.
Fewer would leave the leader with small batches, and a disk writes a large one in about the same time."""


class IoLoop:
    """Runs beside the program for as long as its client lives."""

    def __init__(
        self, endpoints: Endpoints, options: ClientOptions, dial: Dial, loop: Loop, random: random_module.Random
    ) -> None:
        self.endpoints = endpoints
        self._conversation = ClientProtocol(loop.wake, lambda: os.urandom(16), endpoints, options, random)
        self._now_s, self._park, self._wake = loop.now_s, loop.park, loop.wake
        self.session = self._conversation.session
        self.reads = self._conversation.reads
        self.connection = self._conversation.connection
        self.link: Link | None = None
        self.cluster = b""
        """Which cluster was met first; no other one is spoken to."""
        self.on_replaced: Callable[[ClusterReplaced], None] = lambda _error: None
        """Called when another cluster has taken the place of that one."""
        self._options = options
        self._dial = dial
        self._sender, self._dialler = Parked(), Parked()
        """Where the two tasks wait until there is something to do."""
        self._is_stirred = False
        """There is something that the sending task has not looked at."""
        self._was_alone = False
        self._gathered = 0
        """Calls since the last frame."""

    # --- callers ---

    def begin(self, call: ParkedCall, now_s: float) -> None:
        """Take a call in. Where nobody is likely to join, it leaves at once, without waking the sending task.

        Raises ``Overloaded``.
        """
        is_lone = self._was_alone and self.session.is_ready
        self.session.add(call)
        self._gathered += 1
        if (is_lone or self._gathered >= GROUP_CALLS) and self._flush(now_s):
            return
        if not self._is_stirred or self._dialler.waiter is not None:  # else a caller before this one has done it
            self._stir()

    def trace(self, traceparent: str) -> None:
        """What leaves next is part of this trace (W3C)."""
        self._conversation.trace = traceparent

    async def read(self, read: Read) -> None:
        """Until something has come of it."""
        self._conversation.read(read)
        self._stir()
        try:
            await self._park(read)
        except BaseException:
            self.reads.forsake()
            raise

    def ask(self, question: Question) -> None:
        self.reads.ask(question)
        self._stir()

    def _stir(self) -> None:
        """There is something to do."""
        self._is_stirred = True
        if self._sender.waiter is not None:
            self._wake(self._sender)
        if self._dialler.waiter is not None:
            self._wake(self._dialler)

    # --- its life ---

    async def run(self) -> None:
        """Until it is cancelled."""
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._stay_connected)
            tasks.start_soon(self._send_forever)
            tasks.start_soon(self._watch_forever)

    async def leave(self) -> None:
        """End every call, and close the session, so that the log need not remember it; nobody waits for the answer."""
        last_words = self._conversation.leave()
        link = self.link
        if link is not None:
            if last_words:
                self._write(last_words)
                with anyio.move_on_after(_FAREWELL_S, shield=True):
                    await link.wait_drained()
            link.close()

    def end_all(self, why: str) -> None:
        """Everybody who waits hears that nobody works for him any more."""
        self._conversation.end_all(why)

    async def _stay_connected(self) -> None:
        connection = self.connection
        while True:
            while not self._conversation.is_waited_for:
                await self._park(self._dialler)
            if connection.is_closed:
                return
            address = connection.dial(self._now_s())
            try:
                link, welcome = await self._dial(address, self.cluster)
            except DIAL_ERRORS as error:
                connection.on_unreached(error, self._now_s())
                if isinstance(error, ClusterReplaced):
                    self._on_replaced(error)
            else:
                await self._use(link, welcome)
            await anyio.sleep(connection.rest())
            connection.on_rested()

    def _on_replaced(self, error: ClusterReplaced) -> None:
        """Nothing new is asked of the cluster that is there now; what is open may be known to it."""
        self.cluster = error.cluster
        self.on_replaced(error)
        self._conversation.retire(str(error))

    async def _use(self, link: Link, welcome: Welcome) -> None:
        """One connection, from its welcome to its end."""
        error: BaseException | None = None
        self._open(link, welcome)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(link.drain_forever)
            try:
                while True:
                    for _, payload in await link.receive():
                        self._on_messages(link, decode_payload(Kind.NODE, payload, list))
            except (LinkClosed, FrameError) as lost:
                error = None if link.is_closed else lost  # else this end closed it, and has noted why
            finally:
                link.close()
                self.link = None
                self._conversation.on_lost(error, self._now_s())
                tasks.cancel_scope.cancel()

    def _open(self, link: Link, welcome: Welcome) -> None:
        self.link = link
        self.cluster = welcome.cluster
        self._conversation.meet(welcome.members, welcome.version)
        self._conversation.limit(welcome.submission_bytes_max or SUBMISSION_BYTES_MAX)
        self._conversation.on_greeted(welcome.node, self._now_s(), welcome.name, is_leading=welcome.is_leading)
        self._stir()

    # --- sending ---

    async def _send_forever(self) -> None:
        """Everything that waits leaves as one frame; what comes meanwhile makes the next one."""
        while True:
            deadline_s = self._conversation.deadline_s
            if self._is_stirred:
                await anyio.lowlevel.checkpoint()
            elif deadline_s == math.inf or self.link is None:
                await self._park(self._sender)
            else:
                with anyio.move_on_after(max(0.0, deadline_s - self._now_s())):
                    await self._park(self._sender)
            self._is_stirred = False
            self._flush(self._now_s())
            link = self.link
            if link is not None and link.unsent_bytes > self._options.unsent_bytes_max:
                await link.wait_drained()

    def _flush(self, now_s: float) -> bool:
        """One frame of everything that may leave. Whether there was anything."""
        session = self.session
        before, self._gathered = session.commands_in_flight, 0
        messages = self._conversation.take(now_s)
        self._was_alone = session.commands_in_flight - before == 1
        if messages:
            self._write(messages)
        return bool(messages)

    def _write(self, messages: Sequence[ClientMessage]) -> None:
        link = self.link
        if link is not None:
            for frame in in_frames(messages, self.session.submission_bytes_max) if len(messages) > 1 else (messages,):
                self._write_frame(link, frame)

    def _write_frame(self, link: Link, frame: Sequence[ClientMessage]) -> None:
        if not link.write(encode_frame(Kind.CLIENT, frame)):
            link.close()  # nothing may be sent behind what was lost

    # --- what nodes say ---

    def _on_messages(self, link: Link, messages: Sequence[NodeMessage]) -> None:
        if self._conversation.on_messages(messages, self._now_s()):
            link.close()
        if self._conversation.is_waited_for:
            self._stir()

    # --- deadlines, and nodes that hang ---

    async def _watch_forever(self) -> None:
        """A few times a second, however many wait: a timer a call would cost more than the call."""
        while True:
            await anyio.sleep(self._options.watch_interval_s)
            now_s = self._now_s()
            self._conversation.end_overdue(now_s)
            link = self.link
            if link is None:
                continue
            match self._conversation.judge(link.flow, now_s):
                case Verdict.PING:
                    self._write([self._conversation.ping()])
                case Verdict.LEAVE:
                    link.close()
                case Verdict.WAIT:
                    pass


def in_frames(messages: Sequence[ClientMessage], frame_bytes_max: float) -> Iterator[list[ClientMessage]]:
    """In one frame, or in several where a node is not sure to take one."""
    frame: list[ClientMessage] = []
    frame_bytes = frame_reads = 0
    for message in messages:
        message_bytes = _bytes_of(message)
        reads = len(message.requests) if isinstance(message, Query) else 0
        if frame and (frame_bytes + message_bytes > frame_bytes_max or frame_reads + reads > MESSAGES_MAX):
            yield frame
            frame, frame_bytes, frame_reads = [], 0, 0
        frame.append(message)
        frame_bytes += message_bytes
        frame_reads += reads
    yield frame


def _bytes_of(message: ClientMessage) -> int:
    """About what a message takes on the wire."""
    match message:
        case Submit():
            return len(message.submission)
        case Query():
            return sum(map(len, message.requests))
    return 0
