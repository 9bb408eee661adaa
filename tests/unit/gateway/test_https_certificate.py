"""The gateway's certificates: renewals and warnings."""

import asyncio
import os
import ssl
from contextlib import suppress
from pathlib import Path

import pytest
import trio
from structlog.testing import capture_logs
from trio.testing import MockClock

from replog.errors import ConfigError
from replog.gateway import Gateway
from replog.gateway.https_certificate import HttpsCertificate
from replog.net.tls.certificate import certificates_of
from tests.certificates import DAY
from tests.ports import reserved_ports
from tests.unit.net.test_certificate_chains import HOUR, MIDDLE, ROOT, Issued, install, issue

OLD, NEW = issue("old", MIDDLE, 30 * DAY), issue("new", MIDDLE, 90 * DAY)


def loaded(folder: Path, *chain: Issued) -> HttpsCertificate:
    install(folder, chain)
    return HttpsCertificate(folder / "tls.crt", folder / "tls.key")


def serves(certificate: HttpsCertificate, expected: Issued, name: str | None = None) -> bool:
    """Return whether a new connection gets the ``expected`` certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    client, server = context.wrap_bio(down, up, server_hostname=name), certificate.context.wrap_bio(up, down, True)
    for end in (client, server) * 2:
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    return [client.getpeercert(binary_form=True)] == certificates_of(expected.pem)


async def events_of(certificate: HttpsCertificate) -> list[str]:
    with capture_logs() as lines, trio.move_on_after(3.5):
        await certificate.watch()
    return [line["event"] for line in lines]


@pytest.mark.parametrize("name", [None, "api.example.com"])
async def test_new_connections_get_each_renewal(tmp_path: Path, autojump_clock: MockClock, name: str | None) -> None:
    certificate = loaded(tmp_path, OLD)
    for leaf in (NEW, OLD):
        install(tmp_path, [leaf, MIDDLE])
        assert await events_of(certificate) == ["certificates_renewed"]
        assert serves(certificate, leaf, name)


@pytest.mark.parametrize("flaw", ["early", "expired", "expired issuer", "other key", "missing", "empty"])
async def test_unusable_files_leave_the_old_ones_in_use(tmp_path: Path, autojump_clock: MockClock, flaw: str) -> None:
    certificate = loaded(tmp_path, OLD)
    chains = {
        "early": [issue("new", MIDDLE, DAY, age=-5 * HOUR)],
        "expired": [issue("new", MIDDLE, -HOUR, age=DAY)],
        "expired issuer": [NEW, issue("middle", ROOT, -HOUR, age=DAY, key=MIDDLE.key)],
    }
    install(tmp_path, chains.get(flaw, [NEW]))
    if flaw == "missing":
        (tmp_path / "tls.key").unlink()
    elif flaw not in chains:
        (tmp_path / "tls.crt").write_bytes(OLD.pem if flaw == "other key" else b"")
    assert await events_of(certificate) == ["certificates_not_renewed"]
    assert serves(certificate, OLD)


@pytest.mark.parametrize(
    ("leaf", "event"),
    [
        (issue("web", MIDDLE, DAY, age=90 * DAY), "certificate_expires"),
        (issue("web", MIDDLE, -DAY, age=90 * DAY), "certificate_expires"),
        (issue("web", MIDDLE, 90 * DAY, age=-DAY), "certificate_not_valid_yet"),
    ],
)
async def test_a_start_with_a_doubtful_certificate_warns_once(
    tmp_path: Path, autojump_clock: MockClock, leaf: Issued, event: str
) -> None:
    assert await events_of(loaded(tmp_path, leaf)) == [event]


async def test_a_key_from_a_pipe_is_read_once_and_its_certificate_is_watched(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    install(tmp_path, [overdue := issue("web", MIDDLE, DAY, age=90 * DAY)])
    reading, writing = os.pipe()
    os.write(writing, (tmp_path / "tls.key").read_bytes())
    os.close(writing)
    certificate = HttpsCertificate(tmp_path / "tls.crt", Path(f"/dev/fd/{reading}"))
    os.close(reading)
    assert (await events_of(certificate), serves(certificate, overdue)) == (["certificate_expires"], True)


def test_a_chain_without_a_newline_is_not_blamed_on_the_key(tmp_path: Path) -> None:
    install(tmp_path, [OLD])
    (tmp_path / "tls.crt").write_bytes(OLD.pem.rstrip() + MIDDLE.pem)
    with pytest.raises(ConfigError, match="newline"):
        HttpsCertificate(tmp_path / "tls.crt", tmp_path / "tls.key")


def test_an_idle_gateway_warns_of_its_client_certificate(tmp_path: Path) -> None:
    tls = install(tmp_path, [issue("replog://shop/client/idle", MIDDLE, DAY, age=90 * DAY), MIDDLE])
    gateway = Gateway([f"127.0.0.1:{reserved_ports(1)[0]}"], authenticate=lambda _request: None, tls=tls)

    async def run() -> None:
        async with gateway._lifespan(None), asyncio.timeout(10):
            while not lines:  # noqa: ASYNC110
                await asyncio.sleep(0.01)

    with capture_logs() as lines:
        asyncio.run(run())
    assert [(line["event"], line["holder"]) for line in lines] == [("certificate_expires", "client/idle")]
