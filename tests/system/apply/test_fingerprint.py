"""The code fingerprint changes with everything that it covers, and with nothing else.

These tests start processes. The others are in ``tests/unit/apply/test_fingerprint.py``.
"""

from __future__ import annotations

import shutil
import zipapp
from pathlib import Path

import pytest

import replog
from replog.apply.deploys.code_fingerprint import check_fingerprint
from tests.unit.apply.projects import (
    MACHINE,
    REPORT,
    Finding,
    run,
    write,
)


@pytest.mark.slow
@pytest.mark.parametrize("member", ["taxes.rate", "taxes.Rates()"])
def test_a_member_that_the_host_program_adds_to_the_class_is_covered(tmp_path: Path, member: str) -> None:
    def fingerprint(rate: int) -> list[Finding]:
        files = {"bank.py": MACHINE, "taxes.py": f"RATE = {rate}\ndef rate(self): ...\nclass Rates: ..."}
        program = f"import taxes; from bank import Bank; Bank.rate = {member}{REPORT}"
        return run(write(tmp_path / str(rate), files), "-c", program)

    old, new = *fingerprint(10), *fingerprint(20)
    assert old.doubt == new.doubt == ""
    assert old != new


@pytest.mark.slow
def test_real_libraries_are_sure_and_the_host_program_makes_no_difference(tmp_path: Path) -> None:
    write(tmp_path, {"bank.py": "import attrs, msgspec, numpy, pydantic, shop_sm\ndef later(): import yaml" + MACHINE})
    plain = run(tmp_path, "-c", "import replog.config; from bank import Bank" + REPORT, PYTHONHASHSEED="1")
    host = "import yaml, numpy.random, fastapi, setuptools, shop_sm.web; from bank import Bank"
    assert run(tmp_path, "-c", host + REPORT, PYTHONHASHSEED="2") == plain
    assert not plain[0].doubt


@pytest.mark.slow
@pytest.mark.parametrize("arguments", [["app/__main__.py"], ["-m", "app"], ["app.pyz"]], ids=["script", "-m", "zipapp"])
def test_a_machine_in_the_main_module_is_covered(tmp_path: Path, arguments: list[str]) -> None:
    def fingerprint(name: str, rate: int, fee: int) -> str:
        statement = "from . import taxes" if "-m" in arguments else "import taxes"
        files = {"app/__main__.py": f"{statement}\nFEE = {fee}{MACHINE}{REPORT}", "app/taxes.py": f"RATE = {rate}"}
        zipapp.create_archive(write(tmp_path / name, files) / "app")
        [finding] = run(tmp_path / name, *arguments)
        assert not finding.doubt
        return finding.fingerprint

    first = fingerprint("first", 10, 1)
    assert first == fingerprint("same", 10, 1)
    assert first not in (fingerprint("rate", 20, 1), fingerprint("fee", 10, 2))


@pytest.mark.slow
def test_the_source_of_replog_is_covered(tmp_path: Path) -> None:
    def fingerprint() -> list[Finding]:
        return run(tmp_path, "-c", "from bank import Bank" + REPORT)

    write(tmp_path, {"bank.py": MACHINE})
    installed = fingerprint()
    shutil.copytree(Path(replog.__file__).parent, tmp_path / "replog")
    assert fingerprint() == installed
    write(tmp_path, {"replog/recipes/new.py": ""})
    assert fingerprint() != installed


def test_a_doubtful_fingerprint_is_unique_to_the_process(tmp_path: Path) -> None:
    program = f"import os{MACHINE}{REPORT}{REPORT}\nif os.fork(): os.wait(); os._exit(0){REPORT}"
    first, again, child = run(tmp_path, "-c", program)
    assert first.doubt
    assert first == again
    assert len({first.fingerprint, child.fingerprint, run(tmp_path, "-c", program)[0].fingerprint}) == 3
    check_fingerprint(first.fingerprint)
