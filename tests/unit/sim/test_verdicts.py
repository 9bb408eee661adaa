"""``replog sim`` says CLEAN only about the methods that have succeeded, and counts each call for its own build."""

import replog
from replog.service.calls.method_lookup import method_of
from replog.sim import run_seed, run_seeds
from replog.sim.draws import Draws


class Door(replog.Service):
    knocks = replog.Table[str, int]()

    @replog.command
    def knock(self) -> None: ...

    @replog.command
    def unlock(self) -> None:
        raise replog.Rejected("wrong key")


class NewDoor(replog.Service, version=2, previous=Door):
    knocks = replog.Table[str, int]()

    @replog.command
    def knock(self) -> None:
        raise replog.Rejected("nobody is at home")


def test_a_method_that_no_seed_gets_to_succeed_prevents_clean() -> None:
    report = run_seeds(range(2), state_machine=f"{__name__}:Door", steps=10, processes=1)
    assert (report.verdict, report.findings.untested) == ("INCONCLUSIVE", ["unlock"])


def test_a_call_counts_only_for_the_version_that_has_run_it() -> None:
    """Half of these runs begin at version 1, whose ``knock`` succeeds."""
    for seed in range(4):
        result = run_seed(seed, state_machine=f"{__name__}:NewDoor", steps=20)
        assert result.findings.untested == ["knock"]


def test_a_method_that_has_not_succeeded_gets_most_calls() -> None:
    """That holds even in a run that gives the other method four times the weight."""
    methods = [method_of(Door.knock), method_of(Door.unlock)]
    for seed in range(5):
        draws = Draws(seed)
        knocks = 0
        for _ in range(500):
            is_knock = draws.choose_method(methods).name == "knock"
            draws.end_call(has_succeeded=is_knock)
            knocks += is_knock
        assert knocks < 150
