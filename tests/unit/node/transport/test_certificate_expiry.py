"""What nodes and clients do as certificates near their end."""

import shutil
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import attrs
import pytest
import trio
from structlog.testing import capture_logs
from trio.testing import MockClock

from replog.client import Client, certificate_watch, connect
from replog.client.admin.status_poll import poll_cluster
from replog.errors import ConfigError
from replog.net.dial import connected_socket, dial
from replog.net.link import Link, Untrusted
from replog.net.tls import expiry_log
from replog.net.tls.certificate import ChainLink
from replog.net.tls.chain import Chain
from replog.net.tls.credentials import Credentials, TlsOptions
from replog.node.interface.events import CertificatesEnding
from replog.node.monitoring.metrics import METRICS, Scrape
from replog.node.transport import certificate_reloader, overdue_clients
from replog.node.transport.certificate_reloader import CertificateReloader
from replog.node.transport.overdue_clients import OverdueClients
from replog.operations.pki.ca import Authority
from replog.wire.addresses import split_address
from replog.wire.codec import Kind
from tests.certificates import DAY, cluster_certificates, forge
from tests.polling import eventually
from tests.unit.node.in_process_cluster import CLUSTER, DEADLINE_S, running_cluster

NAME = CLUSTER.hex()
START = datetime(2030, 1, 1, tzinfo=UTC)
MINUTE = timedelta(minutes=1)


@pytest.fixture
def wall_clock(autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch) -> MockClock:
    """Let the wall clock follow trio's clock, from ``START``."""
    fake = SimpleNamespace(now=lambda _zone: START + timedelta(seconds=autojump_clock.current_time()))
    for module in (certificate_reloader, certificate_watch, overdue_clients, expiry_log):
        monkeypatch.setattr(module, "datetime", Mock(now=fake.now))
    return autojump_clock


def chain(left: timedelta) -> Chain:
    """Return a certificate for a year that has this long left at ``START``."""
    names = {"subject": (), "issuer": (), "common_name": "", "key_id": b"", "issuer_key_id": b""}
    return Chain((ChainLink(**names, valid_from=START + left - 365 * DAY, valid_until=START + left),))


def link(left: timedelta, host: str = "a") -> Link:
    return Mock(principal="client/web", peer_address=f"{host}:1", chain=chain(left))


def links_of(credentials: Mock, *, clients: tuple[Mock, ...] = ()) -> Mock:
    return Mock(trust=Mock(credentials=credentials), limiter=Mock(clients=clients))


@pytest.mark.parametrize(("own_left", "is_closed"), [(DAY, True), (2 * MINUTE, False), (-DAY, False)])
async def test_an_expired_client_is_closed_unless_the_nodes_certificate_ends_too(
    wall_clock: MockClock, own_left: timedelta, is_closed: bool
) -> None:
    expired, valid, plain = Mock(chain=chain(MINUTE)), Mock(chain=chain(DAY)), Mock(chain=None)
    credentials = Mock(chain=chain(own_left), key_warning="", reload=lambda: "same")
    links = links_of(credentials, clients=(expired, valid, plain))
    with trio.move_on_after(300):
        await CertificateReloader(links, Mock(), Mock()).run()
    assert [one.close.called for one in (expired, valid, plain)] == [is_closed, False, False]


async def test_a_node_ranks_last_before_it_hands_over_and_recovers_after_a_renewal(wall_clock: MockClock) -> None:
    credentials = Mock(chain=chain(timedelta(seconds=130)), key_warning="", reload=lambda: "same")
    links = links_of(credentials)
    told: list[tuple[float, CertificatesEnding]] = []
    async with trio.open_nursery() as nursery:
        nursery.start_soon(CertificateReloader(links, Mock(), lambda one: told.append((trio.current_time(), one))).run)
        await trio.sleep(200)
        credentials.chain = chain(DAY)
        await trio.sleep(30)
        nursery.cancel_scope.cancel()
    assert [(at_s, one.is_own_ending, one.is_imminent) for at_s, one in told] == [
        (60, True, False),
        (90, True, True),
        (210, False, False),
    ]


async def test_a_node_ranks_last_first_even_if_its_clock_steps_past_the_expiry(wall_clock: MockClock) -> None:
    """After a step of all clocks, the peers need one reload interval to report that their certificates ended too."""
    credentials = Mock(chain=chain(DAY), key_warning="", reload=lambda: "same")
    log, told = Mock(), list[CertificatesEnding]()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(CertificateReloader(links_of(credentials), log, told.append).run)
        await trio.sleep(1)
        wall_clock.jump(2 * 86_400)
        await trio.sleep(100)
        nursery.cancel_scope.cancel()
    assert told == [CertificatesEnding(True, False), CertificatesEnding(True, True)]
    assert [call.args[0] for call in log.warning.call_args_list].count("leading_avoided") == 1


async def test_an_overdue_client_is_logged_daily_and_forgotten_once_it_stops_showing(wall_clock: MockClock) -> None:
    log, connection = Mock(), link(10 * DAY)
    clients = OverdueClients(log, lambda: (connection,))
    clients.on_handshake(link(15 * DAY))
    assert clients.review() == {}
    for _ in range(30):
        clients.on_shown(connection)
        assert clients.review() == {"client/web": START + 10 * DAY}
        wall_clock.jump(3600)
    assert [call.kwargs["holder"] for call in log.warning.call_args_list] == ["client/web"] * 2
    assert clients.review() == {}


@pytest.mark.parametrize("then", ["renews", "leaves", "a twin connects", "a twin on another host renews"])
@pytest.mark.parametrize("wait_s", [0, 3600])
async def test_an_expired_client_is_reported_until_it_renews_or_leaves(
    wall_clock: MockClock, then: str, wait_s: int
) -> None:
    connected = [link(MINUTE)]
    clients = OverdueClients(Mock(), lambda: tuple(connected))
    clients.on_shown(connected[0])
    wall_clock.jump(wait_s)
    if then == "leaves":
        connected[:] = [link(90 * DAY)]
    elif then == "a twin connects":
        clients.on_handshake(link(90 * DAY))
    else:
        clients.on_shown(link(90 * DAY, "a" if then == "renews" else "b"))
    wall_clock.jump(3600)
    assert bool(clients.review()) == ("twin" in then)


async def test_a_client_shows_its_certificate_only_while_overdue_and_after_a_late_renewal(
    wall_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    shown: list[float] = []

    async def show(_address: str, _credentials: object) -> None:
        shown.append(trio.current_time())
        raise ConnectionRefusedError

    monkeypatch.setattr(certificate_watch, "show_certificate", show)
    credentials = Mock(chain=chain(14 * DAY + 1.5 * MINUTE), valid_until=START + 14 * DAY, is_held_by_node=False)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(certificate_watch.watch_certificate, credentials, Mock(addresses=["a:1"]))
        await trio.sleep(250)
        credentials.chain = chain(90 * DAY)
        await trio.sleep(1000)
        nursery.cancel_scope.cancel()
    assert shown == [90, 210, 270, 300]


@pytest.mark.slow
async def test_every_node_and_the_client_name_an_overdue_certificate(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(certificate_watch, "reload_interval_s", lambda _chain: 0.02)
    folder = cluster_certificates(tmp_path / "certificates", NAME, nodes=2)
    with capture_logs() as lines:
        async with running_cluster(tmp_path, count=2, tls=folder) as cluster, cluster.client() as client:
            await client.submit(b"a", timeout=DEADLINE_S)
            connection = client._io_loop.link
            forge(folder, "ops", f"replog://{NAME}/client/ops", valid_from=-90 * DAY)
            nodes = [member.node.transport.overdue_clients for member in cluster.members]
            await eventually(lambda: all("client/ops" in node.review() for node in nodes))
            (gauge,) = [one for one in METRICS if one.name == "replog_client_certificate_left_seconds"]
            assert 0 < gauge.read(Scrape(cluster[1].node))["client/ops"] <= DAY.total_seconds()
            await client.submit(b"b", timeout=DEADLINE_S)
            assert client._io_loop.link is connection
    warned = [(line.get("node", ""), line["holder"]) for line in lines if line["event"] == "certificate_expires"]
    assert sorted(warned) == [("", "client/ops"), ("n1", "client/ops"), ("n2", "client/ops")]


@pytest.mark.slow
async def test_a_refused_client_gets_the_reason_however_late_it_sends(tmp_path: Path) -> None:
    folder = cluster_certificates(tmp_path / "certificates", NAME, nodes=1)
    foreign = cluster_certificates(tmp_path / "foreign", NAME, nodes=0) / "ops"
    credentials = Credentials(attrs.evolve(TlsOptions.in_folder(foreign), ca=folder / "ca.crt"))
    async with running_cluster(tmp_path, count=1, tls=folder) as cluster:
        refused = Link(await connected_socket(*split_address(cluster[1].address)), frozenset(Kind))
        await refused.secure(credentials, is_server=False)
        await refused._until_readable()  # the node has sent its alert
        assert refused.write(b"hello")
        with pytest.raises(Untrusted, match="certificate"):
            await refused.receive()
        refused.close()


@pytest.mark.slow
async def test_a_client_reports_files_that_it_refuses(tmp_path: Path) -> None:
    folder = cluster_certificates(tmp_path / "certificates", NAME, nodes=1)
    own = cluster_certificates(tmp_path / "foreign", NAME, nodes=0) / "ops"
    credentials = Credentials(TlsOptions.in_folder(own))
    shutil.copytree(folder / "ops", own, dirs_exist_ok=True)
    (own / "tls.key").chmod(0o644)
    async with running_cluster(tmp_path, count=1, tls=folder) as cluster:
        with capture_logs() as lines:
            for _ in range(2):
                with pytest.raises(Untrusted, match=r"previous TLS files.*tls\.key \(mode 0644\)"):
                    await dial(cluster[1].address, b"", "", timeout_s=DEADLINE_S, credentials=credentials)
        assert [line["holder"] for line in lines if line["event"] == "certificates_not_renewed"] == ["client/ops"]
        (own / "tls.key").chmod(0o600)
        (await dial(cluster[1].address, b"", "", timeout_s=DEADLINE_S, credentials=credentials))[0].close()


@pytest.mark.slow
async def test_a_polling_command_outlasts_half_renewed_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    folder = cluster_certificates(tmp_path / "certificates", NAME, nodes=1, clients=("ops", "next"))
    monkeypatch.setenv("REPLOG_TLS", str(folder / "ops"))
    async with running_cluster(tmp_path, count=1, tls=folder) as cluster:
        for name in ("ca.crt", "tls.key"):
            shutil.copy(folder / "next" / name, folder / "ops" / name)
            assert list((await poll_cluster(cluster.endpoints, timeout_s=DEADLINE_S)).statuses) == ["n1"]
        with pytest.raises(ConfigError):
            await connect(cluster.endpoints).__aenter__()


@pytest.mark.slow
async def test_only_retiring_a_ca_closes_connections(tmp_path: Path) -> None:
    folder = cluster_certificates(tmp_path / "certificates", NAME, nodes=1)
    authority, credentials = Authority(folder), Credentials(TlsOptions.in_folder(folder / "ops"))
    async with running_cluster(tmp_path, count=1, tls=folder) as cluster:
        node = cluster[1].node
        connection, _ = await dial(cluster[1].address, b"", "", timeout_s=DEADLINE_S, credentials=credentials)
        await eventually(lambda: node.transport.limiter.clients)
        (served,) = node.transport.limiter.clients
        authority.begin_replacement()
        await node.certificates._reload(node.transport.trust.credentials)
        assert (node.log.counts["certificates_renewed"], served.is_closed) == (1, False)
        authority.issue("node", "n1")
        shutil.rmtree(folder / "ops")
        authority.retire()
        await node.certificates._reload(node.transport.trust.credentials)
        assert served.is_closed
        connection.close()


@pytest.mark.slow
@pytest.mark.parametrize(("name", "holder", "logger"), [("ops", "client/poll", ""), ("n1", "node/n1", "n1")])
async def test_a_polling_command_warns_of_its_certificate_unless_its_own_node_does(
    tmp_path: Path, name: str, holder: str, logger: str
) -> None:
    folder = cluster_certificates(tmp_path / "certificates", NAME, nodes=1)
    own = forge(folder, name, f"replog://{NAME}/{holder}", valid_from=-90 * DAY)
    with capture_logs() as lines:
        async with running_cluster(tmp_path, count=1, tls=folder) as cluster:
            assert (await poll_cluster(cluster.endpoints, timeout_s=DEADLINE_S, tls=own)).statuses
    warned = [line for line in lines if line["event"] == "certificate_expires" and "host" not in line]
    assert [(line.get("node", ""), line["holder"]) for line in warned] == [(logger, holder)]


async def test_a_client_warns_before_it_starts_its_background_task(tmp_path: Path) -> None:
    """The warning may import structlog. A child that is forked during that import could never import it."""
    folder = cluster_certificates(tmp_path, NAME, nodes=0)
    client = Client(["127.0.0.1:1"], tls=forge(folder, "app", f"replog://{NAME}/client/app", valid_from=-90 * DAY))
    with capture_logs() as lines:
        client._enter()
    assert [(line["event"], line["holder"]) for line in lines] == [("certificate_expires", "client/app")]
