"""A shop of release 0.1.0 stops for the upgrade of replog, and then activates versions 2 and 4 under load.

Only ``make compat`` collects this file.
"""

import json
from collections.abc import Callable
from pathlib import Path
from subprocess import Popen
from typing import Any

import pytest

from replog import blocking
from shop_sm import commands, results

from .cluster import WAIT_S_MAX, Cluster
from .releases import PROGRAMS, RELEASES, TODAY, Release, Tree

WITH_VERSION_1 = RELEASES[1]


@pytest.mark.timeout(1800)
def test_the_shop_upgrades_under_load_and_keeps_exact_totals(
    tree_of: Callable[[Release], Tree], previous: Tree, tmp_path: Path
) -> None:
    old = tree_of(WITH_VERSION_1)
    history, sales, stop_file = tmp_path / "history.txt", tmp_path / "sales.csv", tmp_path / "stop"
    shoppers: dict[str, Popen[str]] = {}
    sales.write_text("order,date,sku,quantity,price,currency\n#1,2026-01-05,A 1,3,1.25,GBP\n")

    def shop(tree: Tree, *words: object, code: int = 0) -> Any:
        where = ("--endpoints", cluster.endpoints, "--timeout", WAIT_S_MAX)
        return json.loads(tree.run("-m", "shop_sm", *words, *where, "--json", exit_codes=(code,)))

    def load_history(tree: Tree, lines: int) -> None:
        history.write_text("".join(f"{line % 7:05} 19970101 3 10.00\n" for line in range(lines)))
        assert shop(tree, "load", history)["revenue_minor"] == lines * 1_000

    def submit(command: commands.Command) -> results.Result:
        with blocking.connect(cluster.endpoints.split(",")) as client:
            return results.decode_result(client.submit(commands.encode_command(command), timeout=WAIT_S_MAX).reply)

    def rounds(name: str) -> list[str]:
        output = (tmp_path / f"{name}.out").read_text()
        assert shoppers[name].poll() in (None, 0), output[-3000:]
        return [line for line in output.splitlines() if '"reply"' in line]

    def wait_for_progress() -> None:
        goals = {name: len(rounds(name)) + 5 for name, process in shoppers.items() if process.returncode != 0}
        cluster.wait_until("the shoppers go on", lambda: all(len(rounds(name)) >= goals[name] for name in goals))

    def start_shoppers(**trees: Tree) -> None:
        for name, tree in trees.items():
            program = PROGRAMS / "shoppers.py"
            shoppers[name] = cluster.spawn(tree, f"{name}.out", program, cluster.endpoints, name, stop_file)
        wait_for_progress()

    def stop_shoppers() -> None:
        stop_file.touch()
        assert {process.wait(WAIT_S_MAX) for process in shoppers.values()} == {0}
        stop_file.unlink()

    def totals(currency: str) -> Any:
        return next(row for row in shop(TODAY, "totals")["currencies"] if row["currency"] == currency)

    with Cluster(tmp_path, "shop", 3) as cluster:
        cluster.init(old)
        cluster.start(old)
        load_history(old, 40)
        start_shoppers(old=old)
        stop_shoppers()
        cluster.stop_node("n2", is_killed=True)
        cluster.stop()
        cluster.start(TODAY)
        start_shoppers(previous=previous, new=TODAY)
        load_history(TODAY, 50)
        assert submit(commands.SetAddress("old-1", "2 Street")) == results.Malformed()
        assert "replog upgrade activate 2" in json.dumps(shop(TODAY, "order", "import", sales, code=4))

        where = ("--endpoints", cluster.endpoints, "--timeout", WAIT_S_MAX)
        TODAY.replog("upgrade", "activate", 2, *where)
        assert shop(TODAY, "order", "import", sales)["written"] == 1
        assert shop(previous, "order", "show", "#1")["total_minor"] == 375
        assert isinstance(submit(commands.SignUp("twin", "OLD@example.org", "$argon2id$")), results.NameTaken)
        load_history(TODAY, 60)
        TODAY.replog("upgrade", "activate", 4, *where)
        submit(commands.RegisterCustomer("leaver", "Leaver"))
        shop(TODAY, "customer", "forget", "leaver")
        assert shop(previous, "customer", "add", "leaver", "--name", "Leaver", code=4)["result"] == "InvalidField"
        while not (leader := cluster.status(TODAY)["leader"]):
            wait_for_progress()
        cluster.stop_node(leader, is_killed=True)
        cluster.start_node(leader, TODAY)
        cluster.wait_until_healthy(TODAY)
        wait_for_progress()

        stop_shoppers()
        cluster.wait_until("the timer has expired every unpaid order", lambda: not totals("EUR")["reserved_units"])
        sold, last = totals("EUR"), [json.loads(rounds(name)[-1]) for name in shoppers]
        for field in ("units", "revenue_minor"):
            assert sold[field] == sum(one[field] for one in last)
        assert sold["orders"] == 2 * sold["by_status"]["expired"] == 2 * sum(len(rounds(name)) for name in shoppers)
        assert (totals("USD")["revenue_minor"], totals("GBP")["revenue_minor"]) == (60_000, 375)
        shop(TODAY, "audit")
        cluster.stop()
        logs = "".join((tmp_path / f"{node}.log").read_text() for node in cluster.addresses)
        assert [word for word in ("state_refuted", "diverged", "timer_failed") if word in logs] == []
