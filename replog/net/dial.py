"""Connecting to a node as a client; under trio and asyncio alike.

It knows the greeting and nothing of sessions: what goes over the link afterwards is its user's matter.

Never: look for the leader.
"""

from __future__ import annotations

import errno
import itertools
import math
import os
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

import anyio

from replog.errors import ClusterReplaced, ConfigError, Refused
from replog.paxos.ballot import NodeId
from replog.wire.addresses import split_address
from replog.wire.codec import HELLO_BYTES_MAX, Hello, Kind, Welcome, decode_payload, encode_frame
from replog.wire.principal import impostor

from .link import Link, LinkClosed, Untrusted
from .resolver import NAMES, Address
from .tls.channel import HungUp, TlsError
from .tls.credentials import Credentials

DIAL_TIMEOUT_S = 0.5
ATTEMPT_S = 0.25
"""So long an attempt to connect has for itself before another one is begun beside it."""
GREETING_TIMES = 4
"""How many times what it took to connect a node may take to greet, at least: both ways together are gone three times
over TLS, and once more if a packet is lost."""
FRAME_BYTES_MAX = 64 * 2**20
LINK_UNSENT_BYTES_MAX = 64 * 2**20

STILL_LOOKING = "its name is still being looked up"

Dial = Callable[[str, bytes], Awaitable[tuple[Link, Welcome]]]
"""``dial`` with all but the address and the cluster."""


class OtherCluster(Refused):
    """The node belongs to ``cluster``, and not to the one that is looked for."""

    def __init__(self, message: str, cluster: bytes) -> None:
        super().__init__(message)
        self.cluster = cluster


_WELCOME = frozenset({Kind.WELCOME})
_NODE = frozenset({Kind.NODE})


async def dial(
    address: str,
    cluster: bytes,
    name: str,
    *,
    timeout_s: float = DIAL_TIMEOUT_S,
    credentials: Credentials | None = None,
) -> tuple[Link, Welcome]:
    """Connect and greet.

    Parameters
    ----------
    timeout_s: for each of three: to look the name up, if nothing is known of it yet, to connect, and to be answered;
        for the answer it is longer where it took long to connect.
    credentials: for TLS; their files are looked at anew.

    Raises
    ------
    ValueError: the address is none.
    OSError, TimeoutError, LinkClosed, FrameError: nobody is there, or nobody who speaks this protocol.
    Refused: the node does not let this client in.
    OtherCluster: that, because it belongs to another one than ``cluster``.
    ClusterReplaced: it was restored from what ``cluster`` had.
    """
    host, port = split_address(address)
    if credentials is not None:
        with suppress(ConfigError):  # those that were read last may still do
            credentials.reload()
    sock, connecting_s = await _timed_socket(host, port, timeout_s)
    greeting_s = max(timeout_s, GREETING_TIMES * connecting_s)
    try:
        with anyio.fail_after(greeting_s):
            link, welcome = await greet(sock, cluster, name, credentials)
    except TimeoutError:
        raise TimeoutError(f"no greeting within {greeting_s:.1f} s: it hangs, or the way there is slow") from None
    if welcome.refusal:
        link.close()
        if cluster and welcome.replaces == cluster:
            raise ClusterReplaced(welcome.refusal, cluster=welcome.cluster)
        if cluster and welcome.cluster != cluster:
            raise OtherCluster(welcome.refusal, welcome.cluster)
        raise Refused(welcome.refusal)
    NAMES.put_first(host, sock)
    return link, welcome


async def greet(
    sock: socket.socket, cluster: bytes, name: str, credentials: Credentials | None = None
) -> tuple[Link, Welcome]:
    """Greet over a connected socket, which is the link's from here on; the welcome may hold a refusal.

    While a cluster is switched over (``accept-both``) nobody knows whether the other end speaks TLS, and one that does
    not only hangs up: then it is greeted without, over another connection to the same place. TLS always comes first,
    as the other end may have got it since. One that speaks TLS and refuses this end is not asked again without.

    Raises ``LinkClosed``, ``FrameError`` and ``OSError``.
    """
    if credentials is None or credentials.is_required:
        return await _greet(sock, cluster, name, credentials)
    family = sock.family
    try:
        place = sock.getpeername()
    except OSError:
        sock.close()
        raise
    try:
        return await _greet(sock, cluster, name, credentials)
    except Untrusted as error:
        if not isinstance(error.__cause__, HungUp):
            raise
    return await _greet(await _connected(family, place), cluster, name, None)


async def _greet(
    sock: socket.socket, cluster: bytes, name: str, credentials: Credentials | None
) -> tuple[Link, Welcome]:
    link = Link(sock, _WELCOME, payload_bytes_max=HELLO_BYTES_MAX, write_buffer_bytes_max=LINK_UNSENT_BYTES_MAX)
    try:
        if credentials is not None:
            await secure_dialled(link, credentials)
        link.write(encode_frame(Kind.HELLO, Hello(cluster, 0, b"", name)))
        frames = await link.receive()
        welcome = decode_payload(Kind.WELCOME, frames[0][1], Welcome)
        if not welcome.refusal and (why := impostor(link.principal, NodeId(welcome.node))):
            raise Untrusted(why)
    except BaseException:
        link.close()
        raise
    link.expect(_NODE, FRAME_BYTES_MAX)
    return link, welcome


async def secure_dialled(link: Link, credentials: Credentials) -> None:
    """Begin TLS over a link that this end has dialled. Raises ``Untrusted`` and ``LinkClosed``."""
    certificate = await link.secure(credentials, is_server=False)
    try:
        link.principal = credentials.recognise(certificate, is_server=False)
    except TlsError as error:
        raise Untrusted(str(error)) from error


def told_address(address: str) -> tuple[str, int]:
    """Host and port of an address that a node may have told: one that can't be is nobody there, an ``OSError``."""
    try:
        return split_address(address)
    except ValueError as error:
        raise OSError(str(error)) from None


def in_words(error: BaseException) -> str:
    """Why a connection failed, as an operator would say it."""
    match error:
        case Untrusted():
            return str(error)
        case LinkClosed():
            return "closed the connection"
        case OSError(errno=errno.ECONNREFUSED):
            return "connection refused"
        case OSError(errno=errno.EHOSTUNREACH | errno.ENETUNREACH):
            return "unreachable"
        case OSError(strerror=str() as text):
            return text.lower()
    return str(error) or ("timed out" if isinstance(error, TimeoutError) else type(error).__name__)


async def connected_socket(host: str, port: int, *, timeout_s: float = math.inf) -> socket.socket:
    """A plain socket, connected. Whoever is greeted well over it tells ``NAMES`` (``put_first``): behind a proxy or a
    tunnel nobody may be there.

    Parameters
    ----------
    timeout_s: to look the name up, if nothing is known of it yet, and again to connect.

    Raises
    ------
    UnknownHost: the name stands for nothing.
    TimeoutError: the one or the other took too long; the text says which.
    OSError: each address has said no; this is the last one's.
    """
    sock, _ = await _timed_socket(host, port, timeout_s)
    return sock


async def _timed_socket(host: str, port: int, timeout_s: float) -> tuple[socket.socket, float]:
    """The same, and how long the attempt took that was answered: so far away it is, however long its name was looked up
    and others were tried."""
    try:
        with anyio.fail_after(timeout_s):
            addresses = await NAMES.addresses_of(host)
    except TimeoutError:
        raise TimeoutError(STILL_LOOKING) from None
    try:
        with anyio.fail_after(timeout_s):
            return await _first_connected(host, port, addresses)
    except TimeoutError as error:
        raise error if error.errno else TimeoutError("timed out") from None


async def _first_connected(host: str, port: int, addresses: list[Address]) -> tuple[socket.socket, float]:
    """The kernel repeats a packet that was lost after a second, and then ever more rarely; so another attempt is begun
    each ``ATTEMPT_S``, to the next one of the name's addresses, beside those under way. The first that is answered
    counts: a path that works again is found at once, and an address where nobody is hides no other. It stays the last
    to be tried again until somebody has greeted there.
    """
    attempts = _Attempts(len(addresses))
    try:
        async with anyio.create_task_group() as tasks:
            for address in itertools.cycle(addresses):
                if address in attempts.refused:
                    continue
                NAMES.put_last(host, address)
                tasks.start_soon(attempts.make, address, port)
                with anyio.move_on_after(ATTEMPT_S):
                    await attempts.news.wait()
                if attempts.is_over:
                    break
                attempts.news = anyio.Event()
            tasks.cancel_scope.cancel()
    except BaseException:
        if attempts.connected is not None:
            attempts.connected[1].close()
        raise
    if attempts.connected is None:
        raise attempts.failure
    address, sock, took_s = attempts.connected
    NAMES.put_last(host, address)
    return sock, took_s


class _Attempts:
    """To connect to one of ``count`` addresses, several at a time."""

    def __init__(self, count: int) -> None:
        self._count = count
        self.connected: tuple[Address, socket.socket, float] | None = None
        """Who was first, and how long it took."""
        self.refused: set[Address] = set()
        self.failure = OSError()
        self.news = anyio.Event()

    @property
    def is_over(self) -> bool:
        return self.connected is not None or len(self.refused) == self._count

    async def make(self, address: Address, port: int) -> None:
        began_s = anyio.current_time()
        try:
            sock = await _connected(address.family, address.at(port))
        except OSError as error:
            self.failure = error
            self.refused.add(address)
        else:
            if self.connected is None:
                self.connected = address, sock, anyio.current_time() - began_s
            else:
                sock.close()
        self.news.set()


async def _connected(family: int, place: Any) -> socket.socket:
    sock = socket.socket(family, socket.SOCK_STREAM)
    try:
        sock.setblocking(False)
        code = sock.connect_ex(place)
        if code == errno.EINPROGRESS:
            await anyio.wait_writable(sock)
            code = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if code:
            raise OSError(code, os.strerror(code))
    except BaseException:
        sock.close()
        raise
    return sock
