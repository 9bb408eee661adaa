"""``make lowest``: install the built wheel outside the checkout at the lowest allowed versions, and use it.

The first stage installs no extra, so it also shows that the core needs none. The second stage adds all extras.
The third runs the tests that use pydantic in the checkout, with the oldest pydantic in place of the pinned one.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.repository.imports import ROOT

from .requirements import ALL_EXTRAS, CORE, EXTRAS, lowest_pin

PYDANTIC_TESTS = (
    "tests/unit/service/test_pydantic_models.py",
    "tests/unit/service/test_pydantic_validation.py",
    "tests/unit/service/test_pydantic_agreement.py",
    "tests/unit/service/test_constraints.py",
)
PIP = (sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check")


def run(stage: str, folder: Path, *command: str | Path, **variables: str) -> None:
    environment = {key: value for key, value in os.environ.items() if not key.startswith(("PYTHONPATH", "REPLOG_"))}
    if subprocess.run(command, cwd=folder, env=environment | variables, check=False).returncode:
        sys.exit(f"Stage {stage} failed. If a version is too old, raise its bound in pyproject.toml.")


def check_wheel(folder: Path) -> None:
    subprocess.run([sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", folder], cwd=ROOT, check=True)
    (wheel,) = folder.glob("*.whl")
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", folder / "venv"], check=True)
    python = folder / "venv/bin/python"
    script = shutil.copy(Path(__file__).with_name("smoke.py"), folder)
    stages = [("core", str(wheel), CORE), ("extras", f"{wheel}[{','.join(EXTRAS)}]", CORE + ALL_EXTRAS)]
    for stage, package, requirements in stages:
        pins = [lowest_pin(requirement) for requirement in requirements]
        print(f"{stage}:", *pins, flush=True)
        run(stage, folder, *PIP, "--python", python, "install", "--no-compile", package, *pins)
        run(stage, folder, python, script, stage)


def check_pydantic(folder: Path) -> None:
    (pin,) = map(lowest_pin, EXTRAS["pydantic"])
    print("pydantic:", pin, flush=True)
    run("pydantic", ROOT, *PIP, "install", "--no-compile", "--no-warn-conflicts", "--target", folder, pin)
    run("pydantic", ROOT, sys.executable, "-m", "pytest", "-q", *PYDANTIC_TESTS, PYTHONPATH=str(folder))


def main() -> None:
    with tempfile.TemporaryDirectory(prefix="replog-lowest-") as name:
        check_wheel(Path(name))
        check_pydantic(Path(name, "oldest"))
    print("The wheel works at the lowest allowed versions.")


if __name__ == "__main__":
    main()
