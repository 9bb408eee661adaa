"""``replog gateway`` refuses unsafe or invalid options before it listens."""

import socket
from pathlib import Path

import pytest

from tests.unit.cli.conftest import Replog


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "named"),
    [
        ("--listen 0.0.0.0:0", "--tokens"),
        ("--listen 0.0.0.0:0 --behind-tls-proxy", "--tokens"),
        ("--listen [::]:0 --tokens tokens", "--behind-tls-proxy"),
        ("--listen 127.0.0.1:0 --behind-tls-proxy", "--tokens"),
        ("--listen 8080", "host:port"),
        ("--tokens missing", "missing"),
        ("--cert tokens", "--key"),
        ("--cert tokens --key tokens", "PEM"),
        ("--allow-origin *", "origin"),
        ("--allow-host https://example.com", "host name"),
    ],
)
def test_unsafe_or_invalid_options_are_refused(
    replog: Replog, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, options: str, named: str
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("replog.gateway.server.listening_socket", lambda address: pytest.fail(f"listens on {address}"))
    Path("tokens").write_text('[ann]\ntoken = "0123456789abcdef"\nroles = ["read"]\n')
    result = replog("gateway", *options.split())
    assert result.code == 2
    assert named in result.err


def test_a_port_in_use_is_named(replog: Replog) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        result = replog("gateway", "--listen", address)
    assert result.code == 2
    assert address in result.err
