"""``Link.serve`` and the reactor behave alike under trio and asyncio, with and without a pollable selector."""

import asyncio
import selectors
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, NoReturn

import anyio
import pytest
import trio
import trio.testing

from replog.net.link import Frames, Link, LinkClosed
from replog.net.reactor import POLLS_IN_A_ROW_MAX, current_reactor, trio_reactor
from replog.wire.client_messages import Ping
from replog.wire.codec import FrameError, Kind, decode_payload, encode_frame
from tests.certificates import cluster_certificates
from tests.unit.net.test_tls_links import ANYTHING, LARGE, linked
from tests.unit.node.in_process_cluster import DEADLINE_S, running_cluster

Run = Callable[[Callable[[], Awaitable[None]]], None]


class LoopWithoutReaders(asyncio.SelectorEventLoop):
    """Lacks ``add_reader``, like asyncio's default loop on Windows."""

    def add_reader(self, *_arguments: Any) -> NoReturn:  # type: ignore[override]
        raise NotImplementedError

    def remove_reader(self, *_arguments: Any) -> NoReturn:  # type: ignore[override]
        raise NotImplementedError


class OtherSelector(selectors.DefaultSelector):
    """Has a descriptor but is not epoll, like kqueue."""


@pytest.fixture(params=["trio", "trio with select", "trio with kqueue", "asyncio", "asyncio without add_reader"])
def run(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Run:
    """Return a function that runs a test on one kind of event loop, with a deadline."""
    if request.param == "trio with select":
        monkeypatch.setattr(selectors, "DefaultSelector", selectors.SelectSelector)
    elif request.param == "trio with kqueue":
        monkeypatch.setattr(selectors, "DefaultSelector", OtherSelector)
    options = {"loop_factory": LoopWithoutReaders} if request.param == "asyncio without add_reader" else {}

    async def limited(test: Callable[[], Awaitable[None]]) -> None:
        with anyio.fail_after(DEADLINE_S):
            await test()

    return lambda test: anyio.run(limited, test, backend=request.param.split()[0], backend_options=options)


@asynccontextmanager
async def link_and_socket() -> AsyncIterator[tuple[Link, socket.socket]]:
    near, far = socket.socketpair()
    link = Link(near, ANYTHING)
    try:
        yield link, far
    finally:
        link.close()
        far.close()


def ping(number: int) -> bytes:
    return encode_frame(Kind.CLIENT, [Ping(number)])


def test_serve_delivers_frames_in_order_and_then_reports_the_close(run: Run) -> None:
    async def test() -> None:
        async with link_and_socket() as (link, far):
            received: list[object] = []

            def on_frames(frames: Frames) -> None:
                received.extend(decode_payload(kind, payload, list)[0] for kind, payload in frames)
                if link.is_inside_frame:
                    far.send(ping(2)[5:] + ping(3))
                    far.close()

            far.send(ping(1) + ping(2)[:5])
            with pytest.raises(LinkClosed):
                await link.serve(on_frames)
            assert received == [Ping(1), Ping(2), Ping(3)]

    run(test)


@pytest.mark.slow
def test_serve_works_over_tls(run: Run, tmp_path: Path) -> None:
    certificates = cluster_certificates(tmp_path, "shop", nodes=1)

    async def test() -> None:
        async with linked(certificates) as (node, client):
            sizes: list[int] = []

            def on_frames(frames: Frames) -> None:
                sizes.extend(len(payload) for _, payload in frames)
                if len(sizes) == 2:
                    client.pause()

            node.write(LARGE + ping(1))
            await client.serve(on_frames)
            assert sizes == [len(LARGE) - 13, len(ping(1)) - 13]

    run(test)


@pytest.mark.parametrize("error", [ValueError(), SystemExit()], ids=repr)
def test_an_error_of_the_callback_is_raised_by_serve(run: Run, error: BaseException) -> None:
    async def test() -> None:
        def on_frames(_frames: Frames) -> None:
            raise error

        async with link_and_socket() as (link, far):
            far.send(ping(1))
            with pytest.raises(type(error)):
                await link.serve(on_frames)
            far.send(bytes(100))
            with pytest.raises(FrameError):
                await link.serve(on_frames)

    run(test)


def test_a_callback_may_close_its_own_link_and_others(run: Run) -> None:
    """Both links are ready in the same poll, and the one that is closed first is not read."""

    async def test() -> None:
        async with link_and_socket() as (one, one_far), link_and_socket() as (other, other_far):
            calls: list[Frames] = []

            def close_both(frames: Frames) -> None:
                calls.append(frames)
                one.close()
                other.close()

            async def serve(link: Link) -> None:
                with pytest.raises(LinkClosed):
                    await link.serve(close_both)

            async with anyio.create_task_group() as tasks:
                tasks.start_soon(serve, one)
                tasks.start_soon(serve, other)
                await anyio.wait_all_tasks_blocked()
                one_far.send(ping(1))
                other_far.send(ping(2))
            assert len(calls) == 1

    run(test)


def test_a_cancelled_serve_leaves_later_frames_unread(run: Run) -> None:
    async def test() -> None:
        async with link_and_socket() as (link, far):
            calls: list[Frames] = []
            with anyio.move_on_after(0.01):
                await link.serve(calls.append)
            far.send(ping(1))
            await anyio.lowlevel.checkpoint()  # the event loop polls the socket
            await anyio.wait_all_tasks_blocked()
            assert len(await link.receive()) == 1
            assert calls == []

    run(test)


def test_a_callback_that_schedules_itself_starves_no_task(run: Run) -> None:
    async def test() -> None:
        reactor, is_called, is_over = current_reactor(), anyio.Event(), anyio.Event()

        def callback() -> None:
            is_called.set()
            if not is_over.is_set():
                reactor.call_soon(callback)

        reactor.call_soon(callback)
        assert not is_called.is_set()
        await is_called.wait()
        is_over.set()

    run(test)


async def test_ready_links_are_served_in_one_task_step_that_ends_with_the_batch() -> None:
    order: list[tuple[str, trio.lowlevel.Task]] = []

    def note(what: str) -> None:
        order.append((what, trio.lowlevel.current_task()))

    def on_frames(_frames: Frames) -> None:
        if not order:
            trio_reactor().call_after_poll(lambda: (note("batch"), nursery.cancel_scope.cancel())[1])
        note("read")

    async with link_and_socket() as (one, one_far), link_and_socket() as (other, other_far):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(one.serve, on_frames)
            nursery.start_soon(other.serve, on_frames)
            await trio.testing.wait_all_tasks_blocked()
            one_far.send(ping(1))
            other_far.send(ping(2))
        assert [what for what, _ in order] == ["read", "read", "batch"]
        assert len({task for _, task in order}) == 1


@pytest.mark.parametrize(("is_callback_waiting", "expected"), [(False, POLLS_IN_A_ROW_MAX), (True, 1)])
async def test_input_that_arrives_during_a_batch_is_read_at_once_but_starves_no_task(
    is_callback_waiting: bool, expected: int
) -> None:
    reactor, batches, has_begun = trio_reactor(), [], trio.Event()

    def batch() -> None:
        batches.append(near.recv(1))
        has_begun.set()
        if len(batches) < 100:
            far.send(b"x")
        if is_callback_waiting:
            reactor.call_soon(lambda: None)

    near, far = socket.socketpair()
    with near, far:
        reactor.add_reader(near.fileno(), lambda: reactor.call_after_poll(batch))
        far.send(b"x")
        await has_begun.wait()
        reactor.remove_reader(near.fileno())
    assert len(batches) in (expected, 2 * expected)  # trio may run the reactor's task once more before this one


@pytest.mark.slow
async def test_a_cluster_runs_without_a_pollable_selector(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(selectors, "DefaultSelector", selectors.SelectSelector)
    async with running_cluster(tmp_path) as cluster, cluster.client() as client:
        assert not trio_reactor().add_reader(0, lambda: None)
        await client.submit_many([b"a", bytes(500_000)], timeout=DEADLINE_S)
        await cluster.wait_until_converged()
