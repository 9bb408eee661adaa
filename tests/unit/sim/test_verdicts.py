"""``replog sim`` says CLEAN only about the methods that have succeeded, and counts each call for its own build."""

import replog
from replog.sim import run_seed, run_seeds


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
