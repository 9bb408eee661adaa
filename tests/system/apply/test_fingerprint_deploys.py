"""When files change under a process, its fingerprint is that of the code that it runs, or it is in doubt.

These tests start processes. The others are in ``tests/unit/apply/test_fingerprint_deploys.py``.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.unit.apply.projects import MACHINE, REPORT, run, write
from tests.unit.apply.test_fingerprint_deploys import releases

DEPLOYS = {
    "edit": "open('current/taxes.py', 'w').write('RATE = 20')",
    "same mtime": "os.remove('current/taxes.py'); shutil.copy2('new/taxes.py', 'current')",
    "removal": "os.remove('current/taxes.py')",
    "file moved": "os.replace('new/taxes.py', 'current/taxes.py')",
    "link switched": "os.symlink('new', 'next'); os.replace('next', 'current')",
    "directory moved": "os.rename('old', 'older'); os.rename('new', 'old')",
    "directory moved and used": "os.rename('old', 'older'); os.rename('new', 'old'); os.mkdir('old/logs')",
}
MOMENTS = {
    "before replog is imported": "import taxes; {deploy}; from bank import Bank",
    "after replog is imported": "import replog; from bank import Bank; {deploy}",
    "before a fork": "import taxes; {deploy}; os.fork() and os._exit(os.wait()[1]); from bank import Bank",
}
PRELUDE = "import os, shutil, sys, time; sys.path.insert(0, os.path.abspath('current')); "


@pytest.mark.slow
@pytest.mark.parametrize("moment", MOMENTS)
@pytest.mark.parametrize("deploy", DEPLOYS)
def test_a_deploy_after_the_import_is_a_doubt(tmp_path: Path, deploy: str, moment: str) -> None:
    # The pauses put the deploy into a clock tick of its own.
    steps = MOMENTS[moment].format(deploy=f"time.sleep(0.03); {DEPLOYS[deploy]}; time.sleep(0.03)")
    [finding] = run(releases(tmp_path), "-c", PRELUDE + steps + REPORT)
    assert finding.fingerprint.startswith("unsure-")
    assert "restart" in finding.doubt


@pytest.mark.slow
@pytest.mark.parametrize("moment", MOMENTS)
def test_other_changes_in_the_directories_are_no_doubt(tmp_path: Path, moment: str) -> None:
    steps = MOMENTS[moment].format(deploy="os.mkdir('data'); os.mkdir('old/logs'); open('old/notes.py', 'w')")
    [finding] = run(releases(tmp_path), "-c", PRELUDE + steps + REPORT)
    assert not finding.doubt


@pytest.mark.slow
@pytest.mark.parametrize("imports", ["import replog; import taxes", "pass"])
def test_a_deploy_before_the_import_is_no_doubt(tmp_path: Path, imports: str) -> None:
    """This is a worker that an old server forks, or a start script that installs the code and then calls ``exec``."""
    for name in ("old", "new"):
        write(tmp_path / name, {"bank.py": f"import replog, taxes  # {name}{MACHINE}", "taxes.py": f"'{name}'"})
    (tmp_path / "current").symlink_to("old")
    deploy = "shutil.copytree('new', 'old', dirs_exist_ok=True); time.sleep(0.03)"
    found = run(tmp_path, "-c", f"{PRELUDE}time.sleep(0.03); {deploy}; {imports}; from bank import Bank{REPORT}")
    assert found == run(tmp_path / "new", "-c", "from bank import Bank" + REPORT)
    assert not found[0].doubt


def test_a_moved_directory_with_other_functions_is_a_doubt(tmp_path: Path) -> None:
    for name, rate in {"old": 10, "new": 20}.items():
        source = f"import functools\nclass Tax:\n    @staticmethod\n    @functools.cache\n    def rate(): return {rate}"
        write(tmp_path / name, {"bank.py": "import taxes" + MACHINE, "taxes.py": source})
    (tmp_path / "current").symlink_to("old")
    steps = MOMENTS["before replog is imported"].format(deploy=DEPLOYS["directory moved and used"])
    assert "taxes.py" in run(tmp_path, "-c", PRELUDE + steps + REPORT)[0].doubt
