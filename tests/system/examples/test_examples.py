"""Each example runs as a separate program, prints its documented output and exits."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.slow_machine import without_delay_reports

pytestmark = pytest.mark.processes

ROOT = Path(__file__).parents[3]
EXAMPLES = sorted(path.stem for path in (ROOT / "examples").glob("*.py"))
DEADLINE_S = 480


def lines_of(*arguments: str) -> list[str]:
    """What an example prints; it must end with 0 and complain about nothing."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("REPLOG_")}
    done = subprocess.run(
        [sys.executable, "-W", "error", *arguments],
        cwd=ROOT,
        env=environment,
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )
    assert (done.returncode, without_delay_reports(done.stderr)) == (0, ""), done.stderr
    return done.stdout.splitlines()


def test_every_example_is_tested() -> None:
    """A new example needs a test here, in test_applications.py or in test_sqlite.py."""
    assert EXAMPLES == [
        "accounts_v1",
        "accounts_v2",
        "counter",
        "embedded_shop",
        "feature_flags",
        "scheduler",
        "script",
        "sql_reports",
        "sqlite_store",
    ]


@pytest.mark.slow
def test_both_survivors_of_the_embedded_shop_have_both_orders() -> None:
    first, *rest = lines_of("examples/embedded_shop.py")
    survivors = sorted({"n1", "n2", "n3"} - {first.removeprefix("placed o-1, then stopped the leader ")})
    assert len(survivors) == 2
    orders = ("o-1: 2 units, 5.00 USD", "o-2: 3 units, 7.50 USD")
    assert rest == [f"{node} has {order}" for node in survivors for order in orders]


@pytest.mark.slow
def test_the_counter_example_continues_across_a_replica_restart() -> None:
    """Totals in the order of the log, on two of three replicas too, and on the third once it has caught up."""
    lines = lines_of("examples/counter.py")
    assert lines[0].startswith("5 makes 5, in slot ")
    assert lines[1:6] == [
        "1, 2 and 3 make 6, 8, 11",
        "n3 is closed; two of three are a quorum",
        "100 makes 111",
        "n3 is back and shows 111",
        "the counter is at 111",
    ]


@pytest.mark.slow
def test_a_script_shares_one_client_between_its_threads() -> None:
    """Every call from every thread counts once."""
    lines = lines_of("examples/script.py")
    assert lines[:3] == [
        "5 more is 5 more",
        "100 calls from 8 threads gave 100 different totals",
        "100 less, and it stands at 5 more than before",
    ]
    assert lines[3].endswith(" leads")


@pytest.mark.slow
def test_the_typed_shop_gets_the_totals_of_the_real_orders_through_a_leader_kill() -> None:
    lines = lines_of("-m", "examples.typed_shop.demo")
    assert lines[0].startswith("killed the leader, n")
    assert lines[1:] == [
        "6,919 orders of 2,357 customers: 16,479 units for $244,091.94",
        "6,919 charges wait for a worker",
    ]
