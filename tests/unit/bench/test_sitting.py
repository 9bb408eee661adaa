"""``bench sitting`` continues where it stopped, and never mixes two commits."""

import json
from pathlib import Path

import pytest

from bench.app import build_app
from bench.commands import sitting
from bench.errors import BenchError, ChildFailed
from bench.report.page_tables import page_tables, ratio_text

pytestmark = pytest.mark.slow

STEPS = ("busy-host", "gateway", "regions")
FACTS = {
    "busy-host": [{"idle_p50_ms": 2, "busy_p50_ms": busy_ms, "thread_speed": 0.5} for busy_ms in (9, 5, 6)],
    "gateway": [
        {"system": "replog", "load": load, "requests_per_s": 1200} for load in ("put", "put with a key", "get")
    ],
    "regions": [
        {"row": row, "system": system, "seconds": seconds}
        for row in ("catch-up", "snapshot", "reads")
        for system, seconds in (("etcd", 2.0), ("this", 3.0))
    ],
}


@pytest.fixture
def machine(monkeypatch):
    """Replace the benchmarks. ``trouble`` makes a step fail or raise."""

    class Machine:
        def __init__(self):
            self.ran, self.trouble, self.commit = [], {}, "first"

        def measure(self, words):
            folder = Path(words[-1])
            self.ran.append(folder.name)
            if isinstance(trouble := self.trouble.pop(folder.name, ""), BaseException):
                raise trouble
            folder.mkdir(exist_ok=True)
            result = {"schema": 1, "command": words[0], "versions": {"git_commit": self.commit}}
            result |= {"machine": {}, "systems": {}, "settings": {}, "summaries": [], "rounds": []}
            result |= {"facts": FACTS[folder.name], "failures": [trouble] if trouble else []}
            (folder / f"{len(self.ran)}.json").write_text(json.dumps(result))

    fake = Machine()
    monkeypatch.setattr(sitting, "_measure", fake.measure)
    monkeypatch.setattr(sitting, "git_commit", lambda: fake.commit)
    return fake


def test_it_repeats_only_the_steps_that_failed_or_were_interrupted(machine, tmp_path, capsys):
    machine.trouble = {"gateway": "an election", "regions": KeyboardInterrupt()}
    with pytest.raises(KeyboardInterrupt):
        sitting.sitting(steps=STEPS, results=tmp_path)
    machine.trouble = {"gateway": "another election"}
    with pytest.raises(ChildFailed, match="failed: gateway"):
        sitting.sitting(steps=STEPS, results=tmp_path)
    assert "HTTP gateway" not in capsys.readouterr().out
    assert sitting.sitting(steps=STEPS, results=tmp_path) == 0
    assert machine.ran == [*STEPS, "gateway", "regions", "gateway"]
    printed = capsys.readouterr().out
    assert all(row in printed for row in ("| 2 ms | 6 ms | 0.50 |", "| put | 1,200 | |", "80 MB | 3 | 2 |"))


def test_it_refuses_the_results_of_another_commit(machine, tmp_path):
    sitting.sitting(steps=STEPS[:1], results=tmp_path)
    machine.commit = "second"
    with pytest.raises(BenchError, match="results of commit first"):
        sitting.sitting(steps=STEPS[1:], results=tmp_path)
    assert machine.ran == ["busy-host"]


def test_the_cpu_time_of_an_order_is_given_for_the_leader_and_the_busier_follower():
    names = [f"{prefix}orders-{load}" for prefix in ("typed-", "") for load in ("1", "64-clients", "256")]
    rows = [
        {"row": name, "cpu_us_per_op": {"replog": {"servers": [300 + number, 50, 40], "client": 20}}}
        for number, name in enumerate(names)
    ]
    table = page_tables({"orders": {"ratios": rows}})["CPU time of an order"]
    assert table[2] == "| Typed orders | 256 callers | 302 | 50 | 20 |"
    assert table[-1] == "| Shop orders | 1 caller | 303 | 50 | 20 |"


def test_each_step_is_a_valid_command():
    for words in map(str.split, sitting.STEPS.values()):
        function, _, _ = build_app(words).parse_args([*words, "--results", "."], exit_on_error=False)
        assert function.__module__.startswith("bench.commands.")


@pytest.mark.parametrize(
    ("interval", "text"),
    [
        ((0.98, 1.36), "1.15, level (0.98-1.36)"),
        ((1.01, 1.31), "1.15 (1.01-1.31)"),
        ((1.0, 1.31), "1.15 (1.0000-1.31)"),
        ((0.9975, 1.31), "1.15, level (0.9975-1.31)"),
    ],
)
def test_a_ratio_is_level_if_one_is_strictly_inside_its_interval(interval, text):
    assert ratio_text(1.15, interval) == text.replace("-", "\N{EN DASH}")
