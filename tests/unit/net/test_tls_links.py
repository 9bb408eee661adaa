"""Buffering, counters and errors of TLS connections, under trio and asyncio."""

import asyncio
import errno
import os
import shutil
import socket
import threading
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, nullcontext
from functools import partial
from pathlib import Path

import anyio
import msgspec
import pytest
import trio
import trio.testing

from replog.client.admin.requests import ask_cluster, report_backup_progress
from replog.client.admin.status_poll import poll_cluster
from replog.errors import ConfigError
from replog.net.link import Link, LinkClosed, Untrusted
from replog.net.memory_budget import MemoryBudget
from replog.net.tls.channel import RECORDS_AT_ONCE_MAX, Records, TlsError, TlsSocket
from replog.net.tls.credentials import Credentials, TlsOptions
from replog.operations.pki.ca import Authority
from replog.wire.client_messages import Ping, Pong, QueryAnswers
from replog.wire.codec import Kind, encode_frame
from tests.certificates import cluster_certificates
from tests.unit.node.in_process_cluster import DEADLINE_S

ANYTHING = frozenset(Kind)
LARGE = encode_frame(Kind.NODE, [QueryAnswers(1, [bytes(range(256)) * 40_000], 5)])


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return cluster_certificates(tmp_path_factory.mktemp("certificates"), "shop", nodes=1)


@asynccontextmanager
async def linked(certificates: Path, budget: MemoryBudget | None = None) -> AsyncIterator[tuple[Link, Link]]:
    """Yield the node's end and the client's end of a connection after the TLS handshake."""
    here, there = socket.socketpair()
    node, client = Link(here, ANYTHING, budget=budget), Link(there, ANYTHING)
    with anyio.fail_after(DEADLINE_S):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(_secure, client, certificates / "ops", False)
            await _secure(node, certificates / "n1", True)
        assert (str(node.principal), str(client.principal)) == ("client/ops", "node/n1")
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(node.drain_forever)
            tasks.start_soon(client.drain_forever)
            yield node, client
            node.close()
            client.close()


async def _secure(link: Link, shown: Path, is_server: bool) -> None:
    credentials = Credentials(TlsOptions.in_folder(shown))
    link.principal = credentials.recognise(await link.secure(credentials, is_server=is_server), is_server=is_server)


@pytest.mark.parametrize("size", [0, 2**21], ids=["an idle link", "a full socket"])
async def test_frames_that_another_thread_writes_arrive_whole_and_in_order(certificates: Path, size: int) -> None:
    sent = [[bytes(size)], [], [], [b"last"]]
    async with linked(certificates) as (node, client):
        node.write(encode_frame(Kind.PEER, sent[0]))
        for messages in sent[1:3]:
            thread = threading.Thread(target=node.write_from_thread, args=[encode_frame(Kind.PEER, messages)])
            thread.start()
            thread.join()
        assert bool(node.unsent_bytes) == bool(size)
        node.write(encode_frame(Kind.PEER, sent[3]))
        frames = []
        while len(frames) < len(sent):
            frames += await client.receive()
    assert [msgspec.msgpack.decode(payload) for _, payload in frames] == sent


async def _talk(certificates: Path) -> None:
    async with linked(certificates) as (node, client):
        for number in range(20):
            assert client.write(encode_frame(Kind.CLIENT, [Ping(number)]))
            assert len(await node.receive()) == 1
            assert node.write(LARGE)
            (kind, payload), *_ = await client.receive()
            assert (kind, len(payload)) == (Kind.NODE, len(LARGE) - 13)
        assert client.bytes_received > 20 * len(LARGE)
        assert node.bytes_sent == client.bytes_received


@pytest.mark.slow
async def test_small_and_large_frames_arrive_under_trio(certificates: Path) -> None:
    """Small frames and frames that span many TLS records arrive under trio."""
    await _talk(certificates)


@pytest.mark.slow
def test_small_and_large_frames_arrive_under_asyncio(certificates: Path) -> None:
    """Small frames and frames that span many TLS records arrive under asyncio."""
    asyncio.run(_talk(certificates))


@pytest.mark.slow
async def test_unsent_bytes_are_buffered_and_count_towards_the_budget(certificates: Path) -> None:
    """Bytes that the socket does not accept are buffered in order and count towards the budget until drained."""
    budget = MemoryBudget(10**9)
    async with linked(certificates, budget) as (node, client):
        for _ in range(3):
            assert node.write(LARGE)
        assert 2 * len(LARGE) < node.unsent_bytes < 3 * len(LARGE)
        assert budget.held_bytes == node.unsent_bytes
        small = encode_frame(Kind.NODE, [Pong(1)])
        node.write(small)
        frames: list[tuple[Kind, bytes]] = []
        while len(frames) < 4:
            frames += await client.receive()
        assert [len(payload) for _, payload in frames] == [len(LARGE) - 13] * 3 + [len(small) - 13]
        await node.wait_drained()
        assert (node.unsent_bytes, budget.held_bytes) == (0, 0)


async def test_a_frame_that_arrives_with_the_end_of_the_handshake_is_delivered(certificates: Path) -> None:
    """A frame that arrives together with the end of the TLS handshake is delivered."""
    here, there = socket.socketpair()
    node, client = Link(here, ANYTHING), Link(there, ANYTHING)

    async def greet() -> None:
        await _secure(client, certificates / "ops", False)
        client.write(encode_frame(Kind.CLIENT, [Ping(1)]))

    with trio.fail_after(DEADLINE_S):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(greet)
            for _ in range(3):
                await trio.testing.wait_all_tasks_blocked()
            await _secure(node, certificates / "n1", True)
            assert len(await node.receive()) == 1
    node.close()
    client.close()


async def test_a_clean_close_is_distinguished_from_one_without_close_notify(certificates: Path) -> None:
    """A clean close and a close without ``close_notify`` give different messages.

    Neither is a security error, because processes do get killed.
    """
    async with linked(certificates) as (node, client):
        client.close()
        with pytest.raises(LinkClosed, match="the other end closed the link"):
            await node.receive()
    async with linked(certificates) as (node, client):
        client._sock.shutdown(socket.SHUT_RDWR)
        with pytest.raises(LinkClosed, match="cut off without a TLS close_notify") as caught:
            await node.receive()
        assert not isinstance(caught.value, Untrusted)


async def test_a_forked_child_sends_no_close_notify(certificates: Path) -> None:
    """A forked child sends no ``close_notify``. Both processes have the session keys, but only one may write."""
    async with linked(certificates) as (node, client):
        assert not client.is_closed
        client.on_forked()
        assert client.is_closed
        client.close()
        with pytest.raises(LinkClosed, match="cut off without a TLS close_notify"):
            await node.receive()


async def test_closing_a_connection_aborts_its_tls_handshake(certificates: Path) -> None:
    """Closing a connection during its TLS handshake, as an eviction does, aborts the handshake."""
    here, there = socket.socketpair()
    node = Link(here, ANYTHING)
    with trio.fail_after(DEADLINE_S):
        async with trio.open_nursery() as nursery:

            async def secure() -> None:
                with pytest.raises(LinkClosed):
                    await _secure(node, certificates / "n1", True)

            nursery.start_soon(secure)
            await trio.testing.wait_all_tasks_blocked()
            node.close()
    there.close()


def test_reload_picks_up_changed_files_unless_they_are_unusable(tmp_path: Path) -> None:
    """``reload`` picks up changed files, and keeps the old credentials if a file is unusable."""
    folder = cluster_certificates(tmp_path, "shop", nodes=1)
    options = TlsOptions.in_folder(folder / "n1")
    credentials = Credentials(options)
    assert credentials.reload() == "same"
    before, good = credentials.context(is_server=True), Path(options.certificate).read_bytes()
    Path(options.certificate).write_text("half a cert")
    with pytest.raises(Exception, match="not a usable certificate"):
        credentials.reload()
    assert credentials.context(is_server=True) is before
    Path(options.certificate).write_bytes(good)
    os.utime(options.certificate, (0, 0))  # two writes within one clock tick would have the same time
    assert credentials.reload() == "renewed"


def test_reload_tells_a_removed_ca_from_an_added_one(tmp_path: Path) -> None:
    options = TlsOptions.in_folder(cluster_certificates(tmp_path / "own", "shop", nodes=1) / "n1")
    own = Path(options.ca).read_bytes()
    second, third = ((cluster_certificates(tmp_path / name, "shop", nodes=0) / "ca.crt").read_bytes() for name in "ab")
    credentials = Credentials(options, is_of_node=True)
    for content, change in [
        (own + second, "renewed"),
        (b"# reordered\n" + second + own + own, "renewed"),
        (own + third, "authority removed"),
        (own + b"# " + third, "authority removed"),
    ]:
        Path(options.ca).write_bytes(content)
        assert credentials.reload() == change


def test_reload_notices_a_change_that_keeps_the_size_and_the_time_of_a_file(tmp_path: Path) -> None:
    """``cp -p`` of a file from a reproducible build changes nothing but the content."""
    options = TlsOptions.in_folder(cluster_certificates(tmp_path, "shop", nodes=1) / "n1")
    credentials = Credentials(options)
    ca = Path(options.ca)
    before = ca.stat()
    ca.write_bytes(b"x" * before.st_size)
    os.utime(ca, ns=(before.st_atime_ns, before.st_mtime_ns))
    with pytest.raises(ConfigError, match="contains no CA certificates"):
        credentials.reload()


@pytest.mark.slow
def test_a_node_refuses_to_reload_a_certificate_with_another_identity(tmp_path: Path) -> None:
    """A node refuses to reload a certificate with another identity, because its peers would reject it.

    A client may change its identity, even to one in a cluster that has replaced its own.
    """
    folder = cluster_certificates(tmp_path / "shop", "shop", nodes=2)
    restored = cluster_certificates(tmp_path / "restored", "restored", nodes=1)
    for is_of_node, whose, copied in [
        (True, "n1", folder / "n2"),
        (True, "n1", restored / "n1"),
        (False, "n1", folder / "n2"),
        (False, "ops", restored / "ops"),
    ]:
        shutil.copytree(folder / whose, shown := tmp_path / "shown")
        credentials = Credentials(TlsOptions.in_folder(shown), is_of_node=is_of_node)
        before = credentials.own
        shutil.copytree(copied, shown, dirs_exist_ok=True)
        with (
            pytest.raises(ConfigError, match=f"node is {before}. Restore this node's own")
            if is_of_node
            else nullcontext()
        ):
            credentials.reload()
        assert (credentials.own == before) == is_of_node
        shutil.rmtree(shown)


@pytest.mark.parametrize(
    "ask", [ask_cluster, partial(report_backup_progress, cluster_id="00"), partial(poll_cluster, timeout_s=1.0)]
)
async def test_unusable_tls_files_raise_one_config_error_for_all_nodes(
    ask: Callable[..., Awaitable[object]], tmp_path: Path
) -> None:
    """Unusable TLS files raise one ``ConfigError``, not a group with one per node, which callers would not catch."""
    with pytest.raises(ConfigError, match=r"tls\.key"):
        await ask(["127.0.0.1:1", "127.0.0.1:2"], tls=tmp_path)


def test_reload_retries_unchanged_files_that_failed_to_load(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """``reload`` retries files that failed to load even if they have not changed since.

    A transient cause, such as a slow clock or a lack of file descriptors, ends without changing any file.
    """
    folder = cluster_certificates(tmp_path, "shop", nodes=1)
    credentials = Credentials(TlsOptions.in_folder(folder / "n1"))
    Authority(folder).issue("node", "n1")
    with monkeypatch.context() as patch:
        patch.setattr(Path, "read_bytes", _without_descriptors)
        for _look in range(2):
            with pytest.raises(ConfigError, match="Too many open files"):
                credentials.reload()
    assert credentials.reload() == "renewed"
    assert credentials.reload() == "same"


def _without_descriptors(_path: Path) -> bytes:
    raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))


def test_a_handshake_split_into_too_many_records_is_rejected(certificates: Path) -> None:
    """A handshake split into too many records is rejected early.

    Each record costs event-loop time, and the sender is not yet authenticated.
    """
    here, there = socket.socketpair()
    here.setblocking(False)
    hello = b"\x01\x01\x00\x00\x03\x03" + bytes(2**16)
    there.send(b"".join(b"\x16\x03\x01\x00\x01" + bytes((byte,)) for byte in hello[:10_000]))
    node = TlsSocket(
        here, Credentials(TlsOptions.in_folder(certificates / "n1")).context(is_server=True), is_server=True
    )
    with here, there, pytest.raises(TlsError, match="more than the limit of 64 records"):
        node.advance_handshake()
    assert node.bytes_received < 500


@pytest.mark.slow
def test_a_peer_that_floods_session_tickets_is_disconnected(certificates: Path) -> None:
    """A peer that floods the connection with key updates, or with session tickets as here, is disconnected.

    OpenSSL processes all that have arrived in one call, and 60 KB of them take a tenth of a second.
    """
    here, there = socket.socketpair()
    with here, there:
        here.setblocking(False)
        there.setblocking(False)
        talkative = Credentials(TlsOptions.in_folder(certificates / "n1")).context(is_server=True)
        talkative.num_tickets = 200
        node = TlsSocket(here, talkative, is_server=True)
        context = Credentials(TlsOptions.in_folder(certificates / "ops")).context(is_server=False)
        client = TlsSocket(there, context, is_server=False)
        assert [
            client.advance_handshake(),
            node.advance_handshake(),
            client.advance_handshake(),
            node.advance_handshake(),
        ] == [0, 0, 1, 1]
        with pytest.raises(TlsError, match="too many TLS key updates"):
            client.recv_into(memoryview(bytearray(2**18)))


@pytest.mark.slow
def test_tls_records_are_counted_however_the_stream_is_chunked() -> None:
    """``Records`` counts TLS records however the stream is chunked, and limits how many one step covers."""
    sizes = [17 + 37 * number % 300 for number in range(1000)]
    stream = b"".join(b"\x17\x03\x03" + size.to_bytes(2) + bytes(size) for size in sizes)
    for step in (1, 2, 4, 5, 7, 64, 333, 4096, len(stream)):
        records = Records()
        for at in range(0, len(stream), step):
            chunk, start = memoryview(stream)[at : at + step], 0
            while start < len(chunk):
                before = records.begun
                start = records.end_of_piece(chunk, start, len(chunk))
                assert records.begun <= before + RECORDS_AT_ONCE_MAX
        assert records.begun == len(sizes), step
