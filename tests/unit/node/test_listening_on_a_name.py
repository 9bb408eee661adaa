"""Listening on a host name that has repeated or unusable addresses."""

import errno
import os
import socket
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import attrs
import pytest
import trio

import replog
from replog.errors import Lacking
from replog.net.listeners import open_listeners
from tests.polling import eventually

from .machines import Ledger
from .test_embedding import formatted

NAME = "db1.test"
MISSING_IPV4 = "192.0.2.1"
MISSING_IPV6 = "2001:db8::1"


def give_addresses(monkeypatch: pytest.MonkeyPatch, *ips: str) -> None:
    """Make ``NAME`` resolve to these addresses, as lines of ``/etc/hosts`` do."""
    real = socket.getaddrinfo

    def getaddrinfo(host, port, family=0, type=0, proto=0, flags=0):
        if host not in (NAME, NAME.encode()):
            return real(host, port, family, type, proto, flags)
        return [result for ip in ips for result in real(ip, port, family, type, proto, flags)]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)


def has_ipv6() -> bool:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


needs_ipv6 = pytest.mark.skipif(not has_ipv6(), reason="this machine has no IPv6")


async def bound_ips(port: int, *, is_for_other_hosts: bool = False) -> list[str]:
    listeners = await open_listeners(NAME, port, backlog=1, is_for_other_hosts=is_for_other_hosts)
    ips = [listener.socket.getsockname()[0] for listener in listeners]
    for listener in listeners:
        await listener.aclose()
    return ips


@pytest.mark.parametrize(
    ("listed", "bound"),
    [
        (["127.0.0.1", "127.0.0.1"], ["127.0.0.1"]),
        ([MISSING_IPV6, "127.0.0.1"], ["127.0.0.1"]),
        (["127.0.0.1", MISSING_IPV6, "127.0.0.1"], ["127.0.0.1"]),
        (["fe80::1", "fe80::1%9999", "127.0.0.1"], ["127.0.0.1"]),
        pytest.param([MISSING_IPV6, "::1"], ["::1"], marks=needs_ipv6),
        pytest.param(["::1", "127.0.0.1", "::1"], ["::1", "127.0.0.1"], marks=needs_ipv6),
    ],
)
async def test_each_usable_address_is_bound_once(
    monkeypatch: pytest.MonkeyPatch, unused_ports: list[int], listed: list[str], bound: list[str]
) -> None:
    give_addresses(monkeypatch, *listed)
    assert await bound_ips(unused_ports[0]) == bound


@pytest.mark.parametrize("listed", [[MISSING_IPV6], ["127.0.0.1", MISSING_IPV4], [MISSING_IPV4, "127.0.0.1"]])
async def test_a_missing_ipv4_address_or_only_address_is_an_error_and_leaves_the_port_free(
    monkeypatch: pytest.MonkeyPatch, unused_ports: list[int], listed: list[str]
) -> None:
    """The network may come up later, so the node must exit and be restarted."""
    give_addresses(monkeypatch, *listed)
    with pytest.raises(OSError, match="Errno") as caught:
        await bound_ips(unused_ports[0])
    assert caught.value.errno in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT)
    give_addresses(monkeypatch, "127.0.0.1")
    assert await bound_ips(unused_ports[0]) == ["127.0.0.1"]


@needs_ipv6
async def test_other_hosts_need_a_missing_ipv6_address_but_no_link_local_one(
    monkeypatch: pytest.MonkeyPatch, unused_ports: list[int]
) -> None:
    give_addresses(monkeypatch, "127.0.0.1", MISSING_IPV6)
    with pytest.raises(OSError, match=os.strerror(errno.EADDRNOTAVAIL)):
        await bound_ips(unused_ports[0], is_for_other_hosts=True)
    give_addresses(monkeypatch, "127.0.0.1", "fe80::1")
    assert await bound_ips(unused_ports[0], is_for_other_hosts=True) == ["127.0.0.1"]


@needs_ipv6
async def test_a_node_with_remote_members_stops_until_its_ipv6_address_is_usable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, unused_ports: list[int]
) -> None:
    """The node stops before it dials the other member."""
    give_addresses(monkeypatch, "127.0.0.1", MISSING_IPV6)
    members = {"n1": f"{NAME}:{unused_ports[0]}", "n2": "db2.test:7101"}
    replog.format_directory(tmp_path / "n1", node="n1", members=members, cluster="late")
    async with trio.open_nursery() as nursery:
        with pytest.raises(Lacking):
            await nursery.start(replog.run_replica, replog.ReplicaConfig(data_dir=tmp_path / "n1"), Ledger())


@needs_ipv6
async def test_an_ipv6_address_in_use_is_not_skipped(monkeypatch: pytest.MonkeyPatch, unused_ports: list[int]) -> None:
    """Otherwise the clients that prefer IPv6 would reach the other process."""
    give_addresses(monkeypatch, "127.0.0.1", "::1")
    with (
        socket.create_server(("::1", unused_ports[0]), family=socket.AF_INET6),
        pytest.raises(OSError, match=os.strerror(errno.EADDRINUSE)),
    ):
        await bound_ips(unused_ports[0])


async def test_a_link_local_address_keeps_its_zone(monkeypatch: pytest.MonkeyPatch) -> None:
    """The kernel refuses such an address without its zone, and the node would then skip it."""
    opening = AsyncMock(return_value=[Mock()])
    monkeypatch.setattr(trio, "open_tcp_listeners", opening)
    give_addresses(monkeypatch, "fe80::1%1")
    await open_listeners(NAME, 7101, backlog=1)
    opening.assert_awaited_once_with(7101, host="fe80::1%1", backlog=1)


async def test_a_kernel_without_ipv6_listens_on_ipv4(monkeypatch: pytest.MonkeyPatch, unused_ports: list[int]) -> None:
    real = trio.socket.socket

    def ipv4_socket(family, *arguments):
        if family == socket.AF_INET6:
            raise OSError(errno.EAFNOSUPPORT, os.strerror(errno.EAFNOSUPPORT))
        return real(family, *arguments)

    monkeypatch.setattr(trio.socket, "socket", ipv4_socket)
    give_addresses(monkeypatch, "::1", "127.0.0.1")
    assert await bound_ips(unused_ports[0]) == ["127.0.0.1"]


@pytest.mark.slow
async def test_a_replica_and_its_admin_port_listen_on_such_a_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, unused_ports: list[int]
) -> None:
    give_addresses(monkeypatch, MISSING_IPV6, "127.0.0.1", "127.0.0.1")
    port, admin_port = unused_ports[:2]
    config = formatted(tmp_path, 1, [port])
    admin = attrs.evolve(config.admin, address=f"{NAME}:{admin_port}")
    config = attrs.evolve(config, bind=f"{NAME}:{port}", admin=admin)
    async with trio.open_nursery() as nursery:
        node = await nursery.start(replog.run_replica, config, Ledger())
        await eventually(lambda: node.admin_address or node.log.counts["admin_failed"])
        assert node.admin_address == f"127.0.0.1:{admin_port}"
        nursery.cancel_scope.cancel()
