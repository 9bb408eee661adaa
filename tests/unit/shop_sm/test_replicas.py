"""No client sends a command that some replica does not support."""

from __future__ import annotations

import inspect
from pathlib import Path
from unittest.mock import AsyncMock, patch

import attrs
import msgspec
import pytest
import trio

from replog import NodeStatus, ask_status
from replog.errors import Refused, Unavailable
from replog.recipes import Store
from replog.state_machine import StateView
from shop_sm import Shop, ShopClient, commands, replicas
from shop_sm.cli.connection import open_shop
from shop_sm.commands import COMMANDS_VERSION
from shop_sm.queries import CommandsQuery, decode_query
from shop_sm.replicas import CheckedLog, Survey, other_machine, survey_replicas, wait_for_replicas
from tests.polling import eventually
from tests.unit.node.in_process_cluster import DEADLINE_S, running_cluster
from tests.unit.node.machines import Ledger

WRITTEN = Path(__file__).with_name("commands.txt")


class OlderShop(Shop):
    """A shop that predates ``CommandsQuery``."""

    def query(self, view: StateView, request: bytes) -> bytes:
        if isinstance(decode_query(request), CommandsQuery):
            raise msgspec.ValidationError("Invalid value 17")
        return super().query(view, request)


class RenamedShop(Shop):
    """A user's subclass."""


def test_the_commands_of_version_1_never_change() -> None:
    """``commands.txt`` lists their fields. Anything new needs a state machine version; see ``version_needed``."""
    written = [line.split() for line in WRITTEN.read_text().splitlines()]
    known = [f"{name}.{field}" for _, name, *fields in written for field in fields or [""]]
    later = (*commands._VERSION_ADDED, commands.ImportedLine)
    classes = inspect.getmembers(commands, inspect.isclass)
    structs = [(name, kind) for name, kind in classes if issubclass(kind, msgspec.Struct) and kind not in later]
    assert sorted(known) == sorted(
        f"{name}.{field}" for name, kind in structs for field in kind.__struct_fields__ or [""]
    )
    assert max(int(version) for version, *_ in written) == COMMANDS_VERSION


@pytest.mark.slow
async def test_no_command_is_sent_while_a_live_replica_runs_older_code(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """A short-lived client is refused and a server waits. A replica that is down blocks neither."""
    monkeypatch.setattr(replicas, "SURVEY_INTERVAL_S", 0.01)
    async with (
        running_cluster(tmp_path, machine=lambda number: OlderShop() if number > 1 else Shop()) as cluster,
        cluster.client(1) as log,
        trio.open_nursery() as nursery,
    ):
        assert await survey_replicas(log, DEADLINE_S) == Survey(("n2", "n3"), ())
        shop = ShopClient(CheckedLog(log))
        assert (await shop.totals()).currencies == []
        with pytest.raises(Refused, match="runs on n2, n3; upgrade all replicas first"):
            await shop.register_customer("c-1", "Ann")

        nursery.start_soon(wait_for_replicas, log)
        await eventually(lambda: "runs on n2, n3;" in caplog.text)
        await cluster[2].stop()
        cluster[2].machine = Shop()
        await cluster[2].start()
        await eventually(lambda: "runs on n3;" in caplog.text)
        assert nursery.child_tasks
        await cluster[3].stop()
        await eventually(lambda: not nursery.child_tasks)
        assert "n3 did not answer" in caplog.text
        await shop.register_customer("c-1", "Ann")
    assert caplog.text.count("before sending commands") <= 3


@pytest.mark.slow
async def test_a_hanging_replica_is_waited_for_and_then_counts_as_down(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """A client waits for a hanging replica, which may resume with older code. One that keeps hanging counts as down."""
    monkeypatch.setattr(replicas, "SURVEY_INTERVAL_S", 0.01)
    monkeypatch.setattr(replicas, "ANSWERED_WITHIN_S", DEADLINE_S)
    monkeypatch.setattr(replicas, "HANGING_POLLS_MAX", 2)
    async with running_cluster(tmp_path, machine=lambda _number: Shop()) as cluster, cluster.client(1) as log:
        await cluster[3].stop()
        host, port = cluster[3].address.rsplit(":", 1)
        (hung,) = await trio.open_tcp_listeners(int(port), host=host)

        async def ask_briefly_if_hung(address: str, *, timeout: float) -> NodeStatus:  # noqa: ASYNC109
            return await ask_status(address, timeout=0.5 if address == cluster[3].address else timeout)

        monkeypatch.setattr("replog.ask_status", ask_briefly_if_hung)
        async with hung:
            found = await survey_replicas(log, 4 * DEADLINE_S)
            assert found == Survey((), ("n3",), ("n3",))
            await wait_for_replicas(log)
    assert "before sending commands: n3 accepts connections but does not answer" in caplog.text
    assert "n3 did not answer" in caplog.text


@pytest.mark.slow
async def test_the_survey_treats_another_clusters_node_as_absent(tmp_path: Path) -> None:
    """The survey treats another cluster's node as absent, because it may have taken over a lost member's address."""
    async with running_cluster(tmp_path, machine=lambda _number: OlderShop()) as cluster, cluster.client(1) as log:
        assert (await survey_replicas(log, DEADLINE_S)).older == ("n1", "n2", "n3")
        of_another = attrs.evolve(await log.status(), cluster_id="00" * 16)
        with patch.object(log, "status", AsyncMock(return_value=of_another)):
            assert await survey_replicas(log, DEADLINE_S) == Survey((), ("n1", "n2", "n3"))


@pytest.mark.slow
@pytest.mark.parametrize("machine", [Store, Ledger])
async def test_the_shop_command_names_another_applications_state_machine(tmp_path: Path, machine: type) -> None:
    """A typed service rejects the shop's queries, and a raw state machine may answer them with anything."""
    async with running_cluster(tmp_path, count=1, machine=lambda _number: machine()) as cluster:
        for call in (lambda shop: shop.totals(), lambda shop: shop.register_customer("c-1", "Ann")):
            with pytest.raises(Refused, match=f"runs the state machine .*:{machine.__name__}, which is not the shop"):
                async with open_shop([cluster[1].address], DEADLINE_S) as shop:
                    await call(shop)


@pytest.mark.slow
async def test_an_error_from_a_subclass_of_the_shop_is_not_blamed_on_its_name(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, count=1, machine=lambda _number: RenamedShop()) as cluster:
        with pytest.raises(Refused, match="the original"):
            async with open_shop([cluster[1].address], DEADLINE_S):
                raise Refused("the original")


async def test_a_shop_that_has_lost_its_leader_is_not_called_another_application() -> None:
    log = AsyncMock()
    log.status.return_value.versions.machine = "shop_sm:Shop"
    log.query.side_effect = Unavailable("no leader")
    assert await other_machine(log, DEADLINE_S) == ""
