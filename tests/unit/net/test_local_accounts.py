"""Which accounts a node and a gateway serve on loopback."""

import errno
import os
import socket
import struct
import sys
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import attrs
import pytest

from replog.errors import Unavailable
from replog.gateway.callers import local_caller
from replog.gateway.problems import Kind, Problem
from replog.net import local_accounts
from replog.net.dial import connected_socket, greet
from replog.net.link import Link, LinkClosed
from replog.net.local_accounts import account_refusal
from replog.wire.codec import Welcome
from tests.polling import eventually
from tests.unit.node.in_process_cluster import DEADLINE_S, running_cluster

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux names the account")

STRANGER = 54321


@pytest.mark.parametrize("end", ["closes", "resets", "resets, and its port gets a listener"])
async def test_a_caller_that_has_left_is_not_taken_for_root(end: str) -> None:
    """What it has sent can still be read."""
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.socket() as successor:
        own = listener.getsockname()
        with socket.create_connection(own, source_address=("127.0.0.1", 0)) as leaving:  # no other socket shares it
            other = leaving.getsockname()
            assert not await account_refusal(own, other)
            if end != "closes":
                leaving.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        if "listener" in end:
            successor.bind(other)
            successor.listen()
        with pytest.raises(OSError, match="has closed"):
            await account_refusal(own, other)


def test_a_sandbox_hides_the_accounts_but_a_lack_of_descriptors_does_not(monkeypatch: pytest.MonkeyPatch) -> None:
    can_name_accounts = local_accounts._can_name_accounts.__wrapped__
    errors = [OSError(code, os.strerror(code)) for code in (errno.EAFNOSUPPORT, errno.EMFILE)]
    monkeypatch.setattr(local_accounts, "_find_socket", Mock(side_effect=errors))
    assert not can_name_accounts("127.0.0.1")
    with pytest.raises(OSError, match=os.strerror(errno.EMFILE)):
        can_name_accounts("127.0.0.1")


@pytest.fixture
def user_at(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Make the other end of every connection belong to another account."""
    fake = Mock(return_value=STRANGER)
    monkeypatch.setattr(local_accounts, "_user_at", fake)
    return fake


@pytest.mark.parametrize("insecure", [False, True])
async def test_a_node_refuses_another_account_unless_it_is_insecure(
    tmp_path: Path, user_at: Mock, insecure: bool
) -> None:
    async with running_cluster(tmp_path, count=1, starts=False) as cluster:
        cluster[1].config = attrs.evolve(cluster[1].config, insecure=insecure)
        await cluster[1].start()
        link, welcome = await greeted(cluster[1].port)
        link.close()
        assert ("usermod" in welcome.refusal) != insecure
        assert bool(welcome.cluster) == insecure


@pytest.mark.parametrize("group", [0, STRANGER + 1])
async def test_the_advice_never_grants_the_group_of_root(user_at: Mock, monkeypatch: pytest.MonkeyPatch, group) -> None:
    monkeypatch.setattr(os, "getegid", lambda: group)
    refusal = await account_refusal(("127.0.0.1", 1), ("127.0.0.1", 2))
    assert f"usermod -aG {group or 'replog'} " in refusal


@pytest.mark.parametrize(
    ("group_name", "is_primary", "is_listed", "is_served"),
    [
        ("nogroup", True, False, False),
        ("nogroup", True, True, True),
        ("nogroup", False, True, True),
        ("replog", True, False, True),
        ("replog", False, False, False),
    ],
)
async def test_a_primary_group_admits_only_if_it_is_named_after_the_own_user(
    user_at: Mock, monkeypatch: pytest.MonkeyPatch, group_name: str, is_primary: bool, is_listed: bool, is_served: bool
) -> None:
    own_user, own_group, other_group = 100, 200, 300
    users = {
        own_user: SimpleNamespace(pw_name="replog", pw_gid=own_group),
        STRANGER: SimpleNamespace(pw_name="shop", pw_gid=own_group if is_primary else other_group),
    }
    groups = {own_group: SimpleNamespace(gr_name=group_name, gr_mem=["shop"] if is_listed else [])}
    monkeypatch.setattr("pwd.getpwuid", users.__getitem__)
    monkeypatch.setattr("grp.getgrgid", groups.__getitem__)
    monkeypatch.setattr(os, "getgrouplist", lambda _name, primary: [primary, own_group] if is_listed else [primary])
    monkeypatch.setattr(os, "geteuid", lambda: own_user)
    monkeypatch.setattr(os, "getegid", lambda: own_group)
    refusal = await account_refusal(("127.0.0.1", 1), ("127.0.0.1", 2))
    assert not refusal if is_served else f"usermod -aG {group_name} shop" in refusal


async def test_a_running_client_goes_on_once_its_account_is_admitted(tmp_path: Path, user_at: Mock) -> None:
    """The refusal names no cluster, which must not read as another cluster."""
    user_at.return_value = 0
    async with running_cluster(tmp_path, count=1) as cluster, cluster.client() as client:
        assert (await client.submit(b"a", timeout=DEADLINE_S)).reply == b"1"
        await cluster[1].stop()
        user_at.return_value = STRANGER
        await cluster[1].start()
        with pytest.raises(Unavailable, match="usermod"):
            await client.query(b"a", timeout=0.5)
        user_at.return_value = 0
        assert (await client.submit(b"a", timeout=DEADLINE_S)).reply == b"2"


@pytest.mark.slow
async def test_a_node_does_not_take_another_accounts_listener_for_its_peer(tmp_path: Path, user_at: Mock) -> None:
    async with running_cluster(tmp_path, count=2, starts=False) as cluster:
        cluster[2].config = attrs.evolve(cluster[2].config, insecure=True)
        await cluster[2].start()
        await cluster[1].start()
        transport = cluster[1].node.transport
        await eventually(lambda: "usermod" in transport.problem_with(cluster[2].number))
        assert not transport.peers_connected


async def test_a_failed_check_ends_only_its_connection(tmp_path: Path, user_at: Mock) -> None:
    user_at.side_effect = [OSError(errno.ENOTCONN, "reset"), 0]
    async with running_cluster(tmp_path, count=1) as cluster:
        with pytest.raises((LinkClosed, OSError)):
            await greeted(cluster[1].port)
        link, welcome = await greeted(cluster[1].port)
        link.close()
        assert not welcome.refusal


async def test_a_gateway_without_tokens_refuses_another_account(user_at: Mock) -> None:
    user_at.side_effect = [0, STRANGER, OSError(errno.ENOTCONN, "reset")]
    request = Mock(scope={"server": ("127.0.0.1", 1), "client": ("127.0.0.1", 2)})
    assert (await local_caller(request)).name == "anonymous"
    for kind in (Kind.FORBIDDEN, Kind.UNAVAILABLE):
        with pytest.raises(Problem) as caught:
            await local_caller(request)
        assert caught.value.kind is kind


async def greeted(port: int) -> tuple[Link, Welcome]:
    return await greet(await connected_socket("127.0.0.1", port), b"", "test", None)
