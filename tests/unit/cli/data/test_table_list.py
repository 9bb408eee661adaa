"""The output of ``replog table list``."""

import pytest

from replog import Service, Table
from replog.cli.data import table
from replog.recipes import Locks, Queue
from replog.testing import Sandbox
from tests.unit.service.billing import operator


class Shop(Service):
    locks = Locks()
    mail = Queue[str]()
    orders = Table[int, str]()


async def test_the_services_own_tables_come_first_and_each_recipe_takes_one_line(
    capsys: pytest.CaptureFixture[str],
) -> None:
    tables = await operator(Sandbox(Shop()))[0].tables()
    table._print_tables(tables)
    _head, own, _blank, _title, locks, mail = capsys.readouterr().out.splitlines()
    assert own.split() == ["orders", "0", "int", "str"]
    assert all(f"{one.name} (0)" in locks + mail for one in tables if one.name != "orders")
