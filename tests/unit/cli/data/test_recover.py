"""``replog recover`` on surviving data directories."""

from pathlib import Path

import pytest

from replog.config import config_from_environment
from tests.system.faults.directories import quick_path
from tests.unit.backup.test_recovery_from_backup import survivor, write_sample_backup
from tests.unit.cli.conftest import Replog

__all__ = ["quick_path", "survivor"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("machine", "failed", "verdict"), [("Ledger", 0, "right"), ("OlderLedger", 4, "right, provided that these")]
)
def test_commands_that_fail_on_replay_are_reported(
    replog: Replog, quick_path: Path, survivor: Path, machine: str, failed: int, verdict: str
) -> None:
    """Recovery reports commands that fail on replay, and qualifies its verdict.

    The configuration may name an older state machine that rejects them, so the recovered state would lack their
    effects.
    """
    plan, new, config = quick_path / "plan.json", quick_path / "new", quick_path / "replica.toml"
    config.write_text(
        f'data_dir = "{survivor}"\nstate_machine = "tests.unit.node.machines:{machine}"\n[members]\nn3 = "[::1]:7101"\n'
    )
    backup = write_sample_backup(quick_path / "one.backup", 6)
    assert replog("recover", "survey", survivor, "--backup", backup, "--plan", plan).code == 0
    for word in ("apply", "verify"):
        done = replog("recover", word, plan, new, "--config", config)
        assert done.code == 0, done.err
        assert f"{failed} of 4 commands failed in the state machine" in done.out
        assert ("another state machine or version" in done.err) == bool(failed)
    assert done.out.splitlines()[-1].startswith(verdict)
    assert config_from_environment({"data_dir": new}).members == {3: "[::1]:7101"}
    fields = replog("recover", "verify", plan, new, "--config", config, "--json").fields
    assert (fields["replayed"]["commands"], fields["replayed"]["failed"]) == (4, failed)
