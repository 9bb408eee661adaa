"""A node and gateways that run on a background thread, so that the tests can use blocking HTTP calls."""

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack, asynccontextmanager
from typing import Any

import pytest
import trio
from anyio.from_thread import BlockingPortal, start_blocking_portal

from replog import ClientOptions, LocalCluster, local_cluster
from replog.gateway import Caller, Gateway, server
from tests.polling import DEADLINE_S

from .http_caller import HttpCaller


@pytest.fixture(scope="module")
def portal() -> Iterator[BlockingPortal]:
    with start_blocking_portal("trio") as portal:
        yield portal


@pytest.fixture(scope="module")
def cluster(portal: BlockingPortal) -> Iterator[LocalCluster]:
    starting = local_cluster(replicas=1, state_machine="tests.unit.gateway.bank:RiskyBank")
    with portal.wrap_async_context_manager(starting) as cluster:
        yield cluster


@asynccontextmanager
async def _serving(gateway: Gateway) -> AsyncIterator[str]:
    with server.listening_socket(("127.0.0.1", 0)) as listener:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(server.serve, gateway, listener)
            yield server.url_of(listener)
            nursery.cancel_scope.cancel()


@pytest.fixture(scope="module")
def start_gateway(portal: BlockingPortal, cluster: LocalCluster) -> Iterator[Callable[..., str]]:
    """Return a function that starts a gateway with the given arguments, and returns its URL."""
    usual = {
        "endpoints": cluster.endpoints,
        "authenticate": lambda _: Caller("anyone"),
        "options": ClientOptions(timeout_s=DEADLINE_S),
    }
    with ExitStack() as stack:

        def start(**arguments: Any) -> str:
            return stack.enter_context(portal.wrap_async_context_manager(_serving(Gateway(**usual | arguments))))

        yield start


@pytest.fixture(scope="module")
def http(start_gateway: Callable[..., str]) -> HttpCaller:
    return HttpCaller(start_gateway())
