"""Independent processes on one machine choose different ports."""

import random
import socket

import pytest

from replog.ports import free_ports, held, is_free
from tests.unit.node.in_process_cluster import running_cluster


def test_programs_with_the_same_seed_choose_different_ports() -> None:
    """Programs with the same random seed, such as parallel tests, get different ports.

    ``free_ports`` does not change the state of the global random generator.
    """
    chosen = []
    for _ in range(2):
        random.seed(42)
        before = random.getstate()
        chosen.append(free_ports(3))
        assert random.getstate() == before
    assert chosen[0] != chosen[1]


def test_a_reserved_port_can_be_listened_on_but_not_reserved_again() -> None:
    """A server can listen on a reserved port, but the port is not free and cannot be reserved a second time."""
    (port,) = free_ports(1)
    with held(port):
        assert not is_free(port)
        with pytest.raises(OSError, match="in use"):
            held(port)
        server = socket.create_server(("127.0.0.1", port))
    with server, pytest.raises(OSError, match="in use"):
        held(port)
    with held(port):
        assert not is_free(port)
    assert is_free(port)


async def test_a_test_cluster_reserves_its_ports_before_its_nodes_start(tmp_path) -> None:
    async with running_cluster(tmp_path, starts=False) as cluster:
        assert [is_free(member.port) for member in cluster.members] == [False] * 3
