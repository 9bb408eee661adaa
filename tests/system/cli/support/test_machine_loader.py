"""Loading a state machine by name from the working directory."""

import subprocess
import sys
from pathlib import Path

import pytest

from replog.operations.backup.disaster_recovery import RecoveryPlan, write_plan
from replog.paxos.ballot import Slot

FOUND = "the one of this folder was found"
NAMED = ("--state-machine", "here:Here")
PLAN = RecoveryPlan(
    says=[],
    cluster_id="",
    members_version=1,
    voters=["n1"],
    lost=[],
    directories=[],
    begins_with="",
    chosen_through=Slot(0),
    through=Slot(0),
    is_complete=True,
    open_slots=[],
    left_out=[],
)


@pytest.mark.slow
@pytest.mark.parametrize(
    "words",
    [
        ("serve", "--config", "replica.toml"),
        ("config", "check", "replica.toml"),
        ("dev", "--replicas", "1", *NAMED),
        ("sim", "--replay", "1", *NAMED),
        ("backup", "verify", "one.backup", *NAMED),
        ("restore", "one.backup", "new", "--member", "n1=127.0.0.1:7101", "--archive", "log.d", *NAMED),
        ("recover", "apply", "plan.json", "new", "--config", "replica.toml"),
        ("recover", "verify", "plan.json", "new", "--config", "replica.toml"),
    ],
    ids=" ".join,
)
def test_every_command_finds_a_state_machine_in_the_working_directory(tmp_path: Path, words: tuple[str, ...]) -> None:
    """The installed script does not have the working directory on ``sys.path``, so each command must add it.

    The test module raises on import, which shows that it was found and stops the command early.
    """
    (tmp_path / "here.py").write_text(f'raise RuntimeError("{FOUND}")\n')
    (tmp_path / "replica.toml").write_text(
        'data_dir = "data"\nstate_machine = "here:Here"\n[members]\nn1 = "[::1]:7101"'
    )
    write_plan(tmp_path / "plan.json", PLAN)
    script = Path(sys.executable).with_name("replog")
    done = subprocess.run([script, *words], cwd=tmp_path, capture_output=True, text=True, timeout=60.0, check=False)
    assert (done.returncode, FOUND in done.stderr) == (2, True), done.stderr
