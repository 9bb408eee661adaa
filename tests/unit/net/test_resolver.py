"""DNS lookups that are slow, failing or concurrent, and the cache that outlasts them."""

import asyncio
import errno
import socket
import threading
from collections.abc import Iterator

import pytest
import trio

import replog
from replog.net import resolver as names_module
from replog.net.dial import connected_socket
from replog.net.resolver import FRESH_S, NAMES, Address, Resolver, UnknownHost, look_up
from replog.net.rpc import ask
from replog.wire.client_messages import Status, StatusRequest
from tests.polling import eventually
from tests.unit.node.in_process_cluster import DEADLINE_S

NAME = "slow.name.test"


class FakeDns:
    """A fake resolver that blocks until ``may_answer`` is set, and then returns or raises ``answer``."""

    def __init__(self) -> None:
        self.may_answer = threading.Event()
        self.asked = 0
        self.answer: list[Address] | UnknownHost = [ipv4_address("127.0.0.1")]

    def __call__(self, host: str) -> list[Address]:
        self.asked += 1
        assert self.may_answer.wait(DEADLINE_S)
        if isinstance(self.answer, UnknownHost):
            raise self.answer
        return self.answer


def ipv4_address(ip: str) -> Address:
    return Address(socket.AF_INET, ip)


@pytest.fixture
def resolver(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeDns]:
    resolver = FakeDns()
    monkeypatch.setattr(names_module, "look_up", resolver)
    monkeypatch.setattr(names_module, "FRESH_S", DEADLINE_S)  # a busy machine may be slow to run the lookup's thread
    monkeypatch.setattr(NAMES, "_known", {})
    yield resolver
    resolver.may_answer.set()


async def test_concurrent_callers_share_one_lookup(resolver: FakeDns) -> None:
    """Concurrent callers share one lookup, and all of them get its result."""
    names = Resolver()
    answers: list[list[Address]] = []

    async def one() -> None:
        answers.append(await names.addresses_of(NAME))

    async with trio.open_nursery() as nursery:
        for _ in range(20):
            nursery.start_soon(one)
        await eventually(lambda: resolver.asked == 1)
        resolver.may_answer.set()
    assert answers == [[ipv4_address("127.0.0.1")]] * 20
    assert resolver.asked == 1


async def test_a_lookup_outlives_the_dial_that_began_it(resolver: FakeDns) -> None:
    """A lookup continues after its dial times out, and later dials wait for it instead of starting another."""
    for _ in range(3):
        with pytest.raises(TimeoutError, match="its name is still being looked up"):
            await connected_socket(NAME, 9, timeout_s=0.01)
    resolver.may_answer.set()
    with pytest.raises(ConnectionRefusedError):
        await connected_socket(NAME, 9, timeout_s=DEADLINE_S)
    assert resolver.asked == 1


@pytest.mark.slow
async def test_cached_addresses_are_used_while_a_lookup_hangs(
    resolver: FakeDns, monkeypatch: pytest.MonkeyPatch
) -> None:
    """While the resolver hangs, a known name resolves to its cached addresses."""
    names = Resolver()
    resolver.may_answer.set()
    await names.addresses_of(NAME)
    resolver.may_answer.clear()
    monkeypatch.setattr(names_module, "FRESH_S", FRESH_S)
    assert await names.addresses_of(NAME) == [ipv4_address("127.0.0.1")]
    await eventually(lambda: resolver.asked == 2)
    assert NAME in names._in_flight, "the resolver has been waited for"


async def test_a_failed_lookup_falls_back_to_cached_addresses(resolver: FakeDns) -> None:
    """A failed lookup falls back to the cached addresses. A name that is not cached raises ``UnknownHost``."""
    names = Resolver()
    resolver.may_answer.set()
    await names.addresses_of(NAME)
    resolver.answer = UnknownHost("unknown host")
    assert await names.addresses_of(NAME) == [ipv4_address("127.0.0.1")]
    with pytest.raises(UnknownHost, match="unknown host"):
        await names.addresses_of("other.test")


async def test_a_new_lookup_result_replaces_the_cached_addresses(resolver: FakeDns) -> None:
    """A new lookup result replaces the cache: new addresses come first, and removed ones are dropped."""
    names = Resolver()
    resolver.may_answer.set()
    resolver.answer = [ipv4_address("127.0.0.1"), ipv4_address("127.0.0.2")]
    await names.addresses_of(NAME)
    resolver.answer = [ipv4_address("127.0.0.2"), ipv4_address("127.0.0.3")]
    assert await names.addresses_of(NAME) == [ipv4_address("127.0.0.3"), ipv4_address("127.0.0.2")]


async def test_the_address_of_the_last_successful_handshake_is_tried_first(resolver: FakeDns) -> None:
    """The address of the last successful handshake comes first, whatever order the resolver returns.

    An address that is being tried moves to the end.
    """
    names = Resolver()
    resolver.may_answer.set()
    resolver.answer = [ipv4_address("127.0.0.1"), ipv4_address("127.0.0.2"), ipv4_address("127.0.0.3")]
    await names.addresses_of(NAME)
    names.put_last(NAME, ipv4_address("127.0.0.1"))
    with socket.create_server(("127.0.0.3", 0)) as listener, socket.create_connection(listener.getsockname()) as sock:
        names.put_first(NAME, sock)
    names.put_first(NAME, sock)  # a closed socket changes nothing
    assert [address.ip[-1] for address in await names.addresses_of(NAME)] == ["3", "2", "1"]


async def test_the_name_cache_is_bounded(resolver: FakeDns, monkeypatch: pytest.MonkeyPatch) -> None:
    """The cache is bounded, because some of the names come from remote nodes."""
    monkeypatch.setattr(names_module, "NAMES_MAX", 3)
    names = Resolver()
    resolver.may_answer.set()
    for number in range(9):
        await names.addresses_of(f"{number}.test")
    assert list(names._known) == ["6.test", "7.test", "8.test"]


async def test_ip_literals_are_not_looked_up(resolver: FakeDns) -> None:
    """IP literals need no lookup, including link-local IPv6 addresses with an interface."""
    names = Resolver()
    assert await names.addresses_of("127.0.0.9") == [ipv4_address("127.0.0.9")]
    assert await names.addresses_of("::1") == [Address(socket.AF_INET6, "::1")]
    assert await names.addresses_of("fe80::1%1") == [Address(socket.AF_INET6, "fe80::1", 1)]
    assert (await names.addresses_of("fe80::1%lo"))[0].at(7) == ("fe80::1", 7, 0, socket.if_nametoindex("lo"))
    with pytest.raises(UnknownHost, match="no network interface nowhere"):
        await names.addresses_of("fe80::1%nowhere")
    assert not resolver.asked


async def test_a_link_local_address_is_dialled_over_its_interface() -> None:
    """Dialing a link-local address fails because nothing listens there, not with ``EINVAL``."""
    with pytest.raises(OSError, match=r"timed out|unreachable|refused|assign") as failed:
        await connected_socket("fe80::1%lo", 9, timeout_s=0.1)
    assert failed.value.errno != errno.EINVAL


@pytest.mark.parametrize(
    ("error", "words"),
    [
        (socket.gaierror(socket.EAI_NONAME, "Name or service not known"), "^unknown host$"),
        (socket.gaierror(socket.EAI_NODATA, "No address associated with hostname"), "^unknown host$"),
        (UnicodeError("label empty or too long"), "^unknown host$"),
        (socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution"), "at the moment .temporary failure"),
    ],
)
def test_resolver_errors_are_converted_to_unknown_host(
    monkeypatch: pytest.MonkeyPatch, error: Exception, words: str
) -> None:
    """``look_up`` converts every resolver error to ``UnknownHost``."""

    def fail(*_: object, **__: object) -> None:
        raise error

    monkeypatch.setattr(socket, "getaddrinfo", fail)
    with pytest.raises(UnknownHost, match=words):
        look_up(NAME)


async def test_failing_to_start_the_lookup_thread_raises_unknown_host(monkeypatch: pytest.MonkeyPatch) -> None:
    """A failure to start the lookup thread raises ``UnknownHost``, and the next lookup can succeed."""

    def refuse(_thread: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", refuse)
        names = Resolver()
        with pytest.raises(UnknownHost, match="can't start new thread"):
            await names.addresses_of("localhost")
    assert await names.addresses_of("localhost")


async def test_a_lookup_whose_thread_has_died_is_repeated(resolver: FakeDns, monkeypatch: pytest.MonkeyPatch) -> None:
    names = Resolver()
    resolver.may_answer.set()
    with monkeypatch.context() as patch:
        patch.setattr(names, "_finish", lambda *_: None)  # as after a MemoryError
        with trio.move_on_after(0.01):
            await names.addresses_of(NAME)
        await eventually(lambda: all(thread.name != f"look up {NAME}" for thread in threading.enumerate()))
    with trio.fail_after(DEADLINE_S):
        assert await names.addresses_of(NAME) == resolver.answer


async def test_a_one_shot_request_distinguishes_a_slow_lookup_from_an_unknown_host(resolver: FakeDns) -> None:
    """A one-shot request distinguishes a slow lookup from an unknown host."""
    answer = await ask(f"{NAME}:9", StatusRequest(1), Status, timeout_s=0.01)
    assert answer.problem == "its name is still being looked up"
    resolver.answer = UnknownHost("unknown host")
    resolver.may_answer.set()
    assert (await ask(f"{NAME}:9", StatusRequest(1), Status, timeout_s=DEADLINE_S)).problem == "unknown host"


@pytest.mark.slow
def test_closing_a_client_does_not_wait_for_a_lookup(resolver: FakeDns) -> None:
    """Neither closing the client nor ending the event loop waits for a lookup. The timeout error names the lookup."""

    async def program() -> None:
        async with replog.connect([f"{NAME}:9"]) as client:
            with pytest.raises(replog.Unavailable, match="its name is still being looked up"):
                await client.submit(b"x", timeout=1.0)

    asyncio.run(program())
    assert not resolver.may_answer.is_set()


def test_a_forked_child_starts_its_own_lookup(resolver: FakeDns) -> None:
    """A forked child starts its own lookup, because the parent's lookup thread does not exist in the child."""
    names = Resolver()

    async def begin() -> None:
        with trio.move_on_after(0.01):
            await names.addresses_of(NAME)

    trio.run(begin)
    assert names.is_unanswered(NAME)
    names.on_forked()
    resolver.may_answer.set()
    assert trio.run(names.addresses_of, NAME) == [ipv4_address("127.0.0.1")]
