"""The account at the other end of a loopback connection. Other users are numeric ids in child processes."""

import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from replog.net.local_accounts import account_refusal
from replog.process.operating_system import account_of, group_name
from tests.unit.node.test_listening_on_a_name import needs_ipv6

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux" or os.geteuid() != 0, reason="needs Linux, and root to change the user"),
]

STRANGER = 54321
NOBODY = 65534
CONNECT_AS = """
import encodings.idna, os, socket, sys  # the other user may be unable to read Python's own files
os.setuid(int(sys.argv[1]))
with socket.create_connection((sys.argv[2], int(sys.argv[3]))):
    sys.stdin.read()
"""


@contextmanager
def caller(user: int, host: str = "127.0.0.1", dialed: str = "") -> Iterator[tuple[tuple[str, int], tuple[str, int]]]:
    """Accept a connection from a process of ``user``, and yield the addresses of both ends."""
    with socket.create_server((host, 0), family=socket.AF_INET6 if ":" in host else socket.AF_INET) as listener:
        own = listener.getsockname()[:2]
        command = [sys.executable, "-ISc", CONNECT_AS, str(user), dialed or host, str(own[1])]
        listener.settimeout(60)
        with subprocess.Popen(command, stdin=subprocess.PIPE):
            accepted, other = listener.accept()
            with accepted:
                yield own, other[:2]


@pytest.mark.parametrize(
    ("host", "dialed"),
    [
        ("127.0.0.1", ""),
        ("127.0.1.1", ""),
        pytest.param("::1", "", marks=needs_ipv6),
        pytest.param("127.0.0.1", "::ffff:127.0.0.1", marks=needs_ipv6),
    ],
)
@pytest.mark.parametrize("user", [0, STRANGER, NOBODY])
async def test_another_account_is_refused_at_every_kind_of_address(user: int, host: str, dialed: str) -> None:
    with caller(user, host, dialed) as ends:
        assert bool(await account_refusal(*ends)) == (user != 0)


async def test_the_own_user_and_the_members_of_the_own_group_are_served(monkeypatch: pytest.MonkeyPatch) -> None:
    name, _, groups = account_of(NOBODY)
    monkeypatch.setattr(os, "geteuid", lambda: STRANGER)
    for user in (0, STRANGER):
        with caller(user) as ends:
            assert not await account_refusal(*ends)
    with caller(NOBODY) as ends:
        monkeypatch.setattr(os, "getegid", lambda: STRANGER)
        assert f"usermod -aG {group_name(STRANGER)} {name}" in await account_refusal(*ends)
        monkeypatch.setattr(os, "getgrouplist", lambda _name, _group: [*groups, STRANGER])
        assert not await account_refusal(*ends)


async def test_a_hidden_user_is_refused_even_if_nobody_is_in_the_group(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Path, "read_text", lambda _path: "0 0 1\n997 997 1\n")
    monkeypatch.setattr(os, "getgrouplist", lambda _name, _group: [os.getegid()])
    with caller(NOBODY) as ends:
        assert "PrivateUsers=" in await account_refusal(*ends)
