"""Connecting to a host name with several addresses, with retries and dropped packets."""

from __future__ import annotations

import socket
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import anyio
import attrs
import pytest
import trio

from replog.net import dial as dialing
from replog.net.dial import ATTEMPT_S, connected_socket, dial
from replog.net.link import Link, LinkClosed
from replog.net.resolver import Address, UnknownHost
from replog.net.rpc import ask
from replog.wire.client_messages import Ping, Pong
from replog.wire.codec import Kind, Welcome, encode_frame
from tests.unit.client.admin.test_requests import answers
from tests.unit.client.scripted_nodes import scripted_nodes
from tests.unit.node.stage import CLUSTER, DEADLINE_S, ROOT_HOST, eventually, stage

NAME = "three.addresses.test"
SYN_SENT = "02"
FULL, LIVE, NOBODY, OTHER_FULL = "127.0.0.2", "127.0.0.3", "127.0.0.4", "127.0.0.5"


@pytest.fixture
def names(monkeypatch: pytest.MonkeyPatch) -> Callable[..., None]:
    """Give ``NAME`` addresses of our choice; none: nobody knows it."""
    monkeypatch.setattr(dialing.NAMES, "_known", {})

    def give(*hosts: str) -> None:
        def look_up(host: str) -> list[Address]:
            if host != NAME or not hosts:
                raise UnknownHost("unknown host")
            return [Address(socket.AF_INET, ip) for ip in hosts]

        monkeypatch.setattr("replog.net.resolver.look_up", look_up)

    return give


class Deaf:
    """A port whose queue of connections is full: the kernel drops what else comes, as a firewall would."""

    def __init__(self, host: str, port: int) -> None:
        self.host = host
        self._listener = socket.socket()
        self._listener.bind((host, port))
        self._listener.listen(0)
        self._listener.setblocking(False)
        self.port = self._listener.getsockname()[1]
        self._in_queue = [socket.create_connection((host, self.port))]

    @property
    def attempts(self) -> int:
        """How many connections to it are asked for at this moment, and not answered."""
        target = f"{int.from_bytes(socket.inet_aton(self.host), sys.byteorder):08X}:{self.port:04X}"
        rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()]
        return sum(row[2] == target and row[3] == SYN_SENT for row in rows)

    def listen(self) -> None:
        """Take who waits: there is room again."""
        self._in_queue.append(self._listener.accept()[0])

    async def welcome(self) -> None:
        """The next one who connects."""
        while True:
            try:
                sock = self._listener.accept()[0]
            except BlockingIOError:
                await trio.sleep(0.01)
            else:
                self._in_queue.append(sock)
                Link(sock, frozenset({Kind.HELLO})).write(encode_frame(Kind.WELCOME, Welcome(bytes(16), 1, b"")))
                return

    def close(self) -> None:
        for one in (*self._in_queue, self._listener):
            one.close()


@contextmanager
def deaf(host: str = FULL, number: int = 0) -> Iterator[Deaf]:
    port = Deaf(host, number)
    try:
        yield port
    finally:
        port.close()


@contextmanager
def live(port: int) -> Iterator[None]:
    with socket.socket() as listener:
        listener.bind((LIVE, port))
        listener.listen()
        yield


@pytest.mark.parametrize("hosts", [(FULL, LIVE), (LIVE, FULL), (FULL, NOBODY, LIVE)])
async def test_an_address_where_packets_vanish_hides_no_other(names: Callable[..., None], hosts: Sequence[str]) -> None:
    """Each gets an attempt of its own, beside those under way."""
    names(*hosts)
    with deaf() as port, live(port.port):
        with trio.fail_after(DEADLINE_S):
            sock = await connected_socket(NAME, port.port)
        assert sock.getpeername()[0] == LIVE
        sock.close()


async def test_who_had_no_time_for_all_addresses_goes_on_with_the_next_one(names: Callable[..., None]) -> None:
    """However many lead nowhere, and however short a dial is; where somebody greeted it begins from then on."""
    names(FULL, OTHER_FULL, LIVE)
    with deaf() as port, deaf(OTHER_FULL, port.port), live(port.port):
        for _ in range(2):
            with pytest.raises(TimeoutError, match="timed out"):
                await connected_socket(NAME, port.port, timeout_s=ATTEMPT_S / 2)
        for _ in range(2):
            sock = await connected_socket(NAME, port.port, timeout_s=DEADLINE_S)
            assert sock.getpeername()[0] == LIVE
            dialing.NAMES.put_first(NAME, sock)
            sock.close()
        assert port.attempts == 0


async def say(listener: socket.socket, word: bytes = b"") -> None:
    """To everybody who connects, one after the other; without a word he is hung up on."""
    with trio.socket.from_stdlib_socket(listener) as port:
        while True:
            with (await port.accept())[0] as sock:
                if word:
                    await sock.send(word)
                    while await sock.recv(4096):
                        pass


WELCOME = encode_frame(Kind.WELCOME, Welcome(CLUSTER, 9, b""))


async def test_an_address_that_closes_every_connection_hides_no_other(names: Callable[..., None]) -> None:
    """A proxy or a tunnel takes connections though nobody is behind it."""
    names(FULL, LIVE)
    with trio.fail_after(DEADLINE_S):
        async with trio.open_nursery() as nursery:
            proxy = socket.create_server((FULL, 0))
            port = proxy.getsockname()[1]
            nursery.start_soon(say, proxy)
            nursery.start_soon(say, socket.create_server((LIVE, port)), WELCOME)
            with pytest.raises((OSError, LinkClosed)):
                await dial(f"{NAME}:{port}", b"", "", timeout_s=DEADLINE_S)
            for _ in range(2):
                link, _welcome = await dial(f"{NAME}:{port}", b"", "", timeout_s=DEADLINE_S)
                assert link.peer_address == f"{LIVE}:{port}"
                link.close()
            nursery.cancel_scope.cancel()


@pytest.mark.parametrize("is_silent", [False, True])
async def test_one_question_goes_to_the_address_where_somebody_greets(
    names: Callable[..., None], is_silent: bool
) -> None:
    """A command asks once, and learns nothing for the next one."""
    names(FULL, ROOT_HOST)
    async with scripted_nodes(answers(Pong(1))) as (node,), trio.open_nursery() as nursery:
        with socket.create_server((FULL, int(node.address.rpartition(":")[2]))) as proxy:
            if not is_silent:
                nursery.start_soon(say, proxy.dup())
            answer = await ask(node.address.replace(ROOT_HOST, NAME), Ping(1), Pong, timeout_s=DEADLINE_S)
            assert answer.reply == Pong(1)
            nursery.cancel_scope.cancel()


async def test_a_peer_is_looked_for_at_every_address_of_its_name(tmp_path: Path, names: Callable[..., None]) -> None:
    """It is found where it greets itself, though another node does at the first."""
    names(FULL, ROOT_HOST)
    async with stage(tmp_path, count=2, starts=False) as cluster, trio.open_nursery() as nursery:
        members = {member.number: f"{NAME}:{member.port}" for member in cluster.members}
        for member in cluster.members:
            nursery.start_soon(say, socket.create_server((FULL, member.port)), WELCOME)
            member.config = attrs.evolve(member.config, members=members)
            await member.start()
        await cluster.leader()
        nursery.cancel_scope.cancel()


async def test_a_path_that_works_again_is_found_by_another_attempt() -> None:
    """The kernel repeats the first packet ever more rarely; so attempts go on beside the first."""
    with deaf() as port:
        found: list[socket.socket] = []

        async def connect() -> None:
            found.append(await connected_socket(FULL, port.port))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(connect)
            await eventually(lambda: port.attempts >= 3)
            port.listen()
        assert port.attempts == 0
        found[0].close()


async def test_where_it_takes_long_to_connect_a_greeting_may_take_longer(monkeypatch: pytest.MonkeyPatch) -> None:
    """Over TLS the way is gone three times and more: whoever is far away could else never be let in."""

    async def come_late(_sock: object) -> None:
        await trio.sleep(ATTEMPT_S / 2)

    with deaf() as port:
        port.listen()

        async def greet_late() -> None:
            await trio.sleep(1.5 * ATTEMPT_S)
            await port.welcome()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(greet_late)
            with monkeypatch.context() as way:
                way.setattr(anyio, "wait_writable", come_late)
                link, _ = await dial(f"{FULL}:{port.port}", b"", "", timeout_s=0.75 * ATTEMPT_S)
        link.close()


async def test_a_name_that_is_looked_up_slowly_is_no_way_that_is_slow(monkeypatch: pytest.MonkeyPatch) -> None:
    """A node that hangs there is left as soon as another one."""
    look_up = dialing.NAMES.addresses_of

    async def look_up_slowly(host: str) -> list[Address]:
        await trio.sleep(0.15)
        return await look_up(host)

    monkeypatch.setattr(dialing.NAMES, "addresses_of", look_up_slowly)
    with socket.create_server((LIVE, 0)) as listener, pytest.raises(TimeoutError, match=r"0\.2 s: "):
        await dial(f"{LIVE}:{listener.getsockname()[1]}", b"", "", timeout_s=0.2)


async def test_who_connects_and_does_not_greet_may_hang_or_be_far_away() -> None:
    """Nobody here can tell which; a process that hangs on a near machine is left as soon as ever."""
    with (
        socket.create_server((LIVE, 0)) as listener,
        pytest.raises(TimeoutError, match=r"0\.1 s: .*the network is slow"),
    ):
        await dial(f"{LIVE}:{listener.getsockname()[1]}", b"", "", timeout_s=0.1)


async def test_when_every_address_has_said_no_the_last_no_is_raised(names: Callable[..., None]) -> None:
    """At once, with nothing left open."""
    names(NOBODY, LIVE)
    with pytest.raises(ConnectionRefusedError):
        await connected_socket(NAME, 9)


async def test_a_name_without_addresses_is_an_unknown_host(names: Callable[..., None]) -> None:
    """As if nobody were there."""
    names()
    with pytest.raises(UnknownHost, match="unknown host"):
        await connected_socket(NAME, 9)


async def test_who_gives_up_leaves_no_attempt_behind() -> None:
    """Every socket is closed, which pytest would notice, and the deadline is the caller's."""
    with deaf() as port, pytest.raises(trio.TooSlowError), trio.fail_after(2.5 * ATTEMPT_S):
        await connected_socket(FULL, port.port)
