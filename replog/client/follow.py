"""The log itself, read as it grows, over a connection of its own that is made again whenever it is lost.

A cluster that was begun anew under the same name has the same id, and another log. So each node says with which batch
its log began, as soon as it knows. Some never do, of a cluster that a release before began: so each connection begins
with the entry that was given last, and goes on only if the node has the same one there.
"""

from __future__ import annotations

import math
import random as random_module
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import aclosing

import anyio

from replog.errors import ClusterReplaced, Compacted, Unavailable
from replog.net.dial import Dial
from replog.net.link import Link, LinkClosed
from replog.paxos.ballot import Slot
from replog.wire.client_messages import (
    ClientMessage,
    Entries,
    Follow,
    LogEntry,
    MembersChanged,
    NotLeader,
    Ping,
    RequestRefused,
)
from replog.wire.codec import FrameError, Kind, decode_payload, encode_frame
from replog.wire.link_progress import HANGS

from .core.endpoints import Endpoints
from .core.keepalive import Patience, Silence, Verdict
from .core.reads import refused
from .core.retry import Backoff
from .io_loop import DIAL_ERRORS
from .options import ClientOptions

CREDIT_SLOTS = 256
"""Slots that a node may send before it is told that some have been taken."""

_TELL_AGAIN_S = 60.0


class NodeUnresponsive(Exception):
    """The node answers nothing, or may be cut off from the others."""


class Follower:
    """One reader of the log.

    Parameters
    ----------
    first: the first slot to read.
    genesis: of the log to keep to, see ``FollowedLog``; empty: of whichever there is.
    """

    def __init__(self, endpoints: Endpoints, options: ClientOptions, dial: Dial, first: int, genesis: str) -> None:
        self._endpoints = endpoints
        self._options = options
        self._dial = dial
        self._next_slot = first
        self.genesis = genesis
        self._given: LogEntry | None = None
        """The newest entry that was given, as long as a node may have it."""
        self._cluster = b""
        self._backoff = Backoff(options.redial_first_s, options.redial_max_s, random_module.Random())
        self._patience = Patience(options)
        self._compacted: dict[str, Slot] = {}
        """Where the next slot is gone, with those through which slot."""
        self._searched_since_s = 0.0
        """When it was first found gone, or a little before: nobody who has failed since is waited for."""
        self._link: Link | None = None
        self._unheard_since_s: float | None = None
        """When it began to look for a node that says more than its greeting; None while one does."""
        self._looked_s = 0.0
        """How long steps that were cancelled have looked for one that greets, since one did or that was told."""
        self._dialled_at_s = math.inf
        """Since when a node has been given time to greet; infinite while none is."""
        self.is_closed = False

    def close(self) -> None:
        """The client or this log has been left: whoever reads hears so."""
        self.is_closed = True
        if self._link is not None:
            self._link.close()

    async def entries(self, cluster: bytes) -> AsyncGenerator[LogEntry, None]:
        """Slot by slot, for ever. ``cluster``: the one to keep to, empty for whichever answers first.

        After a step that raised or was cancelled this begins anew, and so does the patience with the nodes: one that
        greeted and then had nothing to tell may only have an idle log. Only the time in which none greeted adds up, so
        that whoever asks ten times a second hears of an outage, too; without the time of a node that the end of a step
        cut short, which may be well and far away.
        """
        self._cluster = cluster
        self._unheard_since_s = None
        while True:
            self._link, address = await self._reach()
            try:
                async with aclosing(self._read(self._link, address)) as entries:
                    async for entry in entries:
                        self._next_slot = entry.slot + 1
                        self._given = entry
                        self._compacted.clear()
                        self._backoff.reset()
                        yield entry
            except _Dropped as gone:
                self._on_compacted(address, gone)
            except (LinkClosed, FrameError, NodeUnresponsive) as error:
                if not self.is_closed:
                    self._endpoints.note_failure(address, error, anyio.current_time())
            finally:
                self._link.close()
            self._check_open()
            await anyio.sleep(self._backoff.next_s())

    def _check_open(self) -> None:
        if self.is_closed:
            raise Unavailable("the log can't be followed any more: this client was left.")

    def _on_compacted(self, address: str, gone: _Dropped) -> None:
        """Another node may still have the slot. Raises ``Compacted`` once each has said that it is gone, or failed."""
        if gone.through < self._next_slot:  # what is wanted is there, and only what it follows on is gone
            self._given = None
            return
        if not self._compacted:
            self._searched_since_s = anyio.current_time() - self._options.avoid_failed_s
        self._compacted[address] = gone.through
        others = set(self._endpoints.addresses) - self._compacted.keys()
        if all(self._endpoints.failed_since(other, self._searched_since_s) for other in others):
            first_slot = min(self._compacted.values()) + 1
            self._compacted.clear()
            raise Compacted(
                f"slot {self._next_slot:,} is compacted away; the log begins at slot {first_slot:,}. Read the "
                "state, which has what came before, then follow from there.",
                first_slot=first_slot,
            ) from None

    async def _reach(self) -> tuple[Link, str]:
        """A connection to whatever node greets first, in turn. Raises ``Unavailable`` and ``ClusterReplaced``."""
        if self._unheard_since_s is None:
            self._unheard_since_s = anyio.current_time() - self._looked_s
        self._looked_s, self._dialled_at_s = 0.0, math.inf
        try:
            return await self._reach_until(self._unheard_since_s + self._options.timeout_s)
        except anyio.get_cancelled_exc_class():
            self._looked_s = min(anyio.current_time(), self._dialled_at_s) - self._unheard_since_s
            raise

    async def _reach_until(self, deadline_s: float) -> tuple[Link, str]:
        endpoints = self._endpoints
        while True:
            self._check_open()
            if anyio.current_time() > deadline_s:
                raise Unavailable(f"nobody can be asked for the log. {endpoints.situation()}")
            self._dialled_at_s = anyio.current_time()
            address = endpoints.choose(self._dialled_at_s)
            try:
                link, welcome = await self._dial(address, self._cluster)
            except ClusterReplaced:
                raise  # nobody there will ever have this log again
            except DIAL_ERRORS as error:
                endpoints.note_failure(address, error, anyio.current_time())
            else:
                if self.is_closed:  # meanwhile, and nobody else would ever end this link
                    link.close()
                endpoints.note_answer(address)
                self._patience.on_greeted(address, anyio.current_time())
                endpoints.learn((other for _, other in welcome.members), welcome.version)
                self._cluster = welcome.cluster
                return link, address
            self._dialled_at_s = math.inf
            await anyio.sleep(self._backoff.next_s())

    async def _read(self, link: Link, address: str) -> AsyncGenerator[LogEntry, None]:
        """Entries as they come over one link, asking for more before they run out."""
        given = self._given
        _say(link, Follow(Slot(self._next_slot) if given is None else given.slot, CREDIT_SLOTS))
        silence = Silence(self._options, self._patience)
        silence.on_heard(link.bytes_received, anyio.current_time())
        while True:
            for _, payload in await self._receive(link, address, silence):
                for message in decode_payload(Kind.NODE, payload, list):
                    if isinstance(message, RequestRefused):
                        raise refused(message)
                    if isinstance(message, NotLeader):
                        raise NodeUnresponsive("knows no leader")
                    if isinstance(message, MembersChanged):
                        self._endpoints.learn((address for _, address in message.members), message.version)
                    if not isinstance(message, Entries):
                        continue
                    if message.genesis:
                        self._check_genesis(message.genesis.hex())
                    if not message.entries and message.compacted_through:
                        raise _Dropped(message.compacted_through)
                    for entry in message.entries:
                        due = self._next_slot if given is None else given.slot
                        if entry.slot != due:
                            raise FrameError(f"slot {entry.slot} came where {due} was due")
                        if given is not None:
                            _check_same(entry, given)
                            given = None
                            continue
                        yield entry
                    _say(link, Follow(Slot(self._next_slot), len(message.entries)))

    def _check_genesis(self, told: str) -> None:
        if self.genesis not in ("", told):
            raise ClusterReplaced(
                "the log did not begin as the one that was read: another cluster has taken the place of that one, "
                "restored or begun anew, and what was made of its log has to be made anew."
            )
        self.genesis = told

    async def _receive(self, link: Link, address: str, silence: Silence) -> Sequence[tuple[Kind, bytes]]:
        """The next frames. A log that does not grow is silent for long, so the node is asked whether it lives.

        Raises ``NodeUnresponsive`` if it does not.
        """
        while True:
            with anyio.move_on_after(self._options.ping_after_s):
                frames = await link.receive()
                self._unheard_since_s = None
                return frames
            match silence.judge(link.flow, anyio.current_time()):
                case Verdict.PING:
                    _say(link, Ping(1))
                case Verdict.LEAVE:
                    self._patience.on_left(address)
                    raise NodeUnresponsive(HANGS)
                case Verdict.WAIT:
                    pass


class FollowedLog(AsyncIterator[LogEntry]):
    """The log's entries, slot by slot, for ever. Made by ``Client.follow``.

    A step that was cancelled, by a timeout say, or that raised may be made again: it goes on behind the last entry that
    was given, where a generator would say that the log has ended.

    Whoever goes on another day keeps ``genesis`` with the last slot, and gives ``Client.follow`` both.
    """

    def __init__(self, follower: Follower, cluster: bytes) -> None:
        self._follower = follower
        self._cluster = cluster
        self._entries: AsyncGenerator[LogEntry, None] | None = None
        self._is_closed = self._is_read = False

    @property
    def genesis(self) -> str:
        """Which log it is: ``NodeStatus.genesis``. Empty before the first command, and where no node knows."""
        return self._follower.genesis

    @property
    def is_left(self) -> bool:
        """Whether nothing will come any more: this log or its client was left."""
        return self._is_closed or self._follower.is_closed

    async def __anext__(self) -> LogEntry:
        if self._is_closed:
            raise StopAsyncIteration
        if self._is_read:
            raise RuntimeError("another task waits for this log's next entry; each reader follows it for itself")
        if self._entries is None:
            self._entries = self._follower.entries(self._cluster)
        self._is_read = True
        try:
            return await anext(self._entries)
        except BaseException as error:
            self._entries = None
            if self._is_closed and isinstance(error, Unavailable):
                raise StopAsyncIteration from None  # another task has closed it meanwhile
            raise
        finally:
            self._is_read = False

    async def aclose(self) -> None:
        """Leave the log; ``contextlib.aclosing`` calls it. A task that waits for the next entry hears that there is
        none, at once or when the node that it is connecting to has answered."""
        self._is_closed = True
        if self._is_read:
            self._follower.close()
        elif self._entries is not None:
            await self._entries.aclose()


async def through_outages(log: FollowedLog, tell: Callable[[str], None]) -> AsyncGenerator[LogEntry, None]:
    """The entries of ``log``, however long nobody can be asked for it; ``tell`` hears of that once a minute.

    It ends with ``log``, and raises ``Unavailable`` once the client was left.
    """
    told_at_s = -math.inf
    while True:
        try:
            async for entry in log:
                yield entry
            return
        except Unavailable as error:
            if log.is_left:
                raise
            if anyio.current_time() >= told_at_s + _TELL_AGAIN_S:
                told_at_s = anyio.current_time()
                tell(f"{error} It is tried again until somebody answers.")
        await anyio.lowlevel.checkpoint()


class _Dropped(Exception):
    """The node asked has dropped the slots asked for."""

    def __init__(self, through: Slot) -> None:
        super().__init__(through)
        self.through = through


def _check_same(entry: LogEntry, given: LogEntry) -> None:
    """Raise ``ClusterReplaced`` if a log has something else where this one had ``given``."""
    if entry.value != given.value:
        raise ClusterReplaced(
            f"slot {entry.slot} holds something else than it did: another cluster has taken the place of this one, "
            "begun anew under the same name."
        )


def _say(link: Link, message: ClientMessage) -> None:
    """What does not fit ends the link, as everywhere."""
    if not link.write(encode_frame(Kind.CLIENT, [message])):
        link.close()
