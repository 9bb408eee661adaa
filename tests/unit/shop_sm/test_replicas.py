"""The commands that every replica supports, and how a client tells a shop from another state machine."""

import inspect
from pathlib import Path
from typing import get_args
from unittest.mock import AsyncMock

import msgspec
import pytest

from replog.errors import Refused, Unavailable
from replog.recipes import Store
from shop_sm import Shop, commands
from shop_sm.cli.connection import open_shop
from shop_sm.commands import COMMANDS_VERSION
from shop_sm.replicas import other_machine
from tests.unit.node.in_process_cluster import DEADLINE_S, running_cluster
from tests.unit.node.machines import Ledger

WRITTEN = Path(__file__).with_name("commands.txt")


class RenamedShop(Shop):
    """A user's subclass."""


def test_the_commands_of_version_1_never_change() -> None:
    """``commands.txt`` lists their fields. Anything new needs a state machine version; see ``version_needed``."""
    written = [line.split() for line in WRITTEN.read_text().splitlines()]
    known = [f"{name}.{field}" for _, name, *fields in written for field in fields or [""]]
    later = (
        *commands._VERSION_ADDED,
        commands.ImportedLine,
        commands.Departure,
        commands.OrderTimes,
        commands.KeepGuestCart,
        *get_args(commands.FinalizedCommand),
        *get_args(commands.MarkingCommand),
        *get_args(commands.FigureCommand),
    )
    classes = inspect.getmembers(commands, inspect.isclass)
    structs = [(name, kind) for name, kind in classes if issubclass(kind, msgspec.Struct) and kind not in later]
    assert sorted(known) == sorted(
        f"{name}.{field}" for name, kind in structs for field in kind.__struct_fields__ or [""]
    )
    assert max(int(version) for version, *_ in written) == COMMANDS_VERSION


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
