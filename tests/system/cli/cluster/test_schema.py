"""``replog schema check`` and ``dump``. A sandbox stands for the cluster.

These tests start processes. The others are in ``tests/unit/cli/cluster/test_schema.py``.
"""

import subprocess
import sys

import pytest

from tests.unit.cli.cluster.test_schema import Project, project

__all__ = ["project"]


@pytest.mark.slow
def test_the_cluster_and_the_code_give_the_same_file_with_any_hash_seed(project: Project) -> None:
    assert project.replog("schema", "dump").out == project.file.read_text()
    project.edit({"    stock: int = 0\n": '    stock: int = 0\n    labels: frozenset[str] = frozenset("abcdef")\n'})
    command = [sys.executable, "-m", "replog", "schema", "dump", "--state-machine", "store:Shop"]
    other = subprocess.run(
        command, cwd=project.folder, env={"PYTHONHASHSEED": "7"}, capture_output=True, text=True, check=True
    )
    assert other.stdout == project.replog("schema", "dump", "--state-machine", "store:Shop").out
    added = set(other.stdout.splitlines()) - set(project.file.read_text().splitlines())
    assert all("labels" in line or "checksum" in line for line in added)
