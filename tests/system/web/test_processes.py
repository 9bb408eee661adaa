"""A purchase gives one order and one payment while real replicas and web processes are killed."""

import re
import signal
import socket
import subprocess
import sys
from pathlib import Path
from typing import ClassVar, cast

import psutil
import pytest
import trio
import trio.testing

from replog import LocalCluster, local_cluster
from replog.errors import Unavailable
from shop_sm import ShopClient
from shop_sm.cli.dev import RESTART_AFTER_S, _Plan, _Shop
from shop_sm.order_status import Status
from shop_sm.web.services.demo_catalogue import load_demo_catalogue
from shop_sm.web.services.retrying_client import RetryingShop
from tests.ports import reserved_ports

from .processes import PATIENCE_S, Shopper, WebProcesses, captured, web_processes

pytestmark = pytest.mark.processes

PASSWORD = "correct horse"


@pytest.mark.slow
async def test_killing_processes_mid_purchase_gives_one_order_and_one_capture() -> None:
    """The leader is killed during checkout and the web processes during payment. One order and one capture result."""
    async with local_cluster(replicas=3, state_machine="shop_sm:Shop") as cluster, cluster.client() as log:
        await load_demo_catalogue(RetryingShop(log))
        with web_processes(cluster) as web:
            shopper = Shopper(web.port)
            await trio.to_thread.run_sync(shopper.get, "/")
            order = await buy_while_killing_processes(shopper, web, cluster)
            totals = (await ShopClient(log).totals()).currencies[0]
            assert totals.orders == totals.by_status[Status.PAID] == 1
            with trio.fail_after(PATIENCE_S):
                while not captured(web.payments):  # noqa: ASYNC110 - another process takes it
                    await trio.sleep(0.1)
            assert len(captured(web.payments)) == 1
            assert order.startswith("/orders/")
            await trio.to_thread.run_sync(shopper.get, "/")  # waits until a web process has restarted
            await trio.to_thread.run_sync(check_malformed_requests, web.port)


async def buy_while_killing_processes(shopper: Shopper, web: WebProcesses, cluster: LocalCluster) -> str:
    """Place and pay an order while killing the leader and the web processes. Return the order's URL."""

    async def post(url: str, **form: str) -> str:
        answer = await trio.to_thread.run_sync(lambda: shopper.post(url, **form))
        assert answer.status == 303, answer.text
        return answer.location

    await post("/cart", **{"quantity:sencha": "2"})
    await post("/sign-in", name="Ann", password=PASSWORD, new="yes")
    page = await trio.to_thread.run_sync(shopper.get, "/checkout")
    places: list[str] = []

    async def place() -> None:
        places.append(await post("/checkout", **page.fields("/checkout"), ship_to="Ann, Totnes"))

    leader = await cluster.leader()
    async with trio.open_nursery() as nursery:  # submit twice while the leader is killed
        nursery.start_soon(place)
        nursery.start_soon(place)
        cluster.kill(leader)
    (where,) = set(places)
    await cluster.start(leader)
    page = await trio.to_thread.run_sync(shopper.get, where)
    async with trio.open_nursery() as nursery:  # pay twice while each web process is killed in turn
        for _ in range(2):
            nursery.start_soon(lambda: post(f"{where}/pay", **page.fields(f"{where}/pay")))
            await trio.sleep(0.01)
            web.kill_one()
    return where


def check_malformed_requests(port: int) -> None:
    """Check that malformed HTTP and oversized request heads also get a problem document."""
    flood = b"GET / HTTP/1.1\r\n" + b"".join(b"x-%d: %s\r\n" % (number, b"a" * 100) for number in range(2_000))
    for sent, status in [(b"what is this?\r\n\r\n", b"400"), (flood, b"431"), (b"GET /" + b"a" * 99_999, b"431")]:
        with socket.create_connection(("127.0.0.1", port), timeout=PATIENCE_S) as connection:
            connection.sendall(sent)
            answer = connection.recv(65_536)
            assert answer.startswith(b"HTTP/1.1 " + status), (sent[:20], answer)
            assert b"application/problem+json" in answer


async def test_shop_dev_keeps_restarting_a_replica_that_dies_during_startup(
    tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    """``shop dev`` keeps restarting a replica that dies during startup, waiting ``RESTART_AFTER_S`` between tries."""
    started: list[float] = []

    class Killed:
        folder, nodes = tmp_path, ("n1",)
        pids: ClassVar[dict[str, int]] = {}

        async def start(self, name: str) -> None:
            started.append(trio.current_time())
            if len(started) < 3:
                raise Unavailable(f"{name} ended with exit code -9")
            self.pids[name] = 1

    shop = _Shop(_Plan(1, 0, 0, None, False), cast("LocalCluster", Killed()))
    for _ in range(20):
        await shop._restart_exited()
        await trio.sleep(0.5)
    assert len(started) == 3
    assert started[1] - started[0] >= RESTART_AFTER_S


@pytest.mark.slow
def test_shop_dev_serves_until_ctrl_c_and_leaves_no_process(tmp_path: Path) -> None:
    """``shop dev`` serves its catalogue at one address until Ctrl-C, and leaves no process behind."""
    port = reserved_ports(1)[0]
    command = [sys.executable, "-m", "shop_sm", "dev", "--replicas", "1", "--web", "1"]
    process = subprocess.Popen(
        [*command, "--port", str(port), "--data-dir", str(tmp_path / "shop")],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    try:
        told = ""
        for line in process.stdout:
            told += line
            if "is open" in line:
                socket.create_connection(("127.0.0.1", port)).close()
            if "Ctrl-C" in line:
                break
        page = Shopper(port).get("/")
        inside = psutil.Process(process.pid).children(recursive=True)
    finally:
        process.send_signal(signal.SIGINT)
        told += process.communicate(timeout=PATIENCE_S)[0]
    assert "Sencha, first flush" in page.text
    assert len(inside) == 2
    assert f"is open at http://127.0.0.1:{port}/" in told
    assert re.search(r"^export REPLOG_ENDPOINTS=127\.0\.0\.1:\d+\nreplog top$", told, re.MULTILINE)
    assert "Traceback" not in told
    assert process.returncode == 0, told
    assert not [one for one in inside if one.is_running() and one.status() != psutil.STATUS_ZOMBIE]
