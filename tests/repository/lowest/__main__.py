"""``make lowest``: install the built wheel outside the checkout at the lowest allowed versions, and use it.

The first stage installs no extra, so it also shows that the core needs none. The second stage adds all extras.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.repository.imports import ROOT

from .requirements import ALL_EXTRAS, CORE, EXTRAS, lowest_pin


def main() -> None:
    with tempfile.TemporaryDirectory(prefix="replog-lowest-") as name:
        folder = Path(name)
        subprocess.run([sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", name], cwd=ROOT, check=True)
        (wheel,) = folder.glob("*.whl")
        subprocess.run([sys.executable, "-m", "venv", folder / "venv"], check=True)
        python = folder / "venv/bin/python"
        script = shutil.copy(Path(__file__).with_name("smoke.py"), folder)
        environment = {key: value for key, value in os.environ.items() if not key.startswith(("PYTHONPATH", "REPLOG_"))}
        stages = [("core", str(wheel), CORE), ("extras", f"{wheel}[{','.join(EXTRAS)}]", CORE + ALL_EXTRAS)]
        for stage, package, requirements in stages:
            pins = [lowest_pin(requirement) for requirement in requirements]
            print(f"{stage}:", *pins, flush=True)
            install = ["-m", "pip", "install", "--quiet", "--disable-pip-version-check", package, *pins]
            for arguments in (install, [script, stage]):
                if subprocess.run([python, *arguments], cwd=folder, env=environment, check=False).returncode:
                    sys.exit(f"Stage {stage} failed. If a version is too old, raise its bound in pyproject.toml.")
    print("The wheel works at the lowest allowed versions.")


if __name__ == "__main__":
    main()
