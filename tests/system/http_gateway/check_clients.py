"""Other people's tools work from ``/openapi.json`` alone. ``make openapi`` installs them and runs this file."""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from anyio.from_thread import BlockingPortal

from replog import local_cluster

from .http_caller import gateway_process

NODE_MODULES = Path(__file__).parents[3] / ".venv" / "typescript" / "node_modules"
TOKEN = "0123456789abcdef"
BANK, SHOP = "tests.unit.gateway.bank:Bank", "examples.typed_shop.shop:Shop"
OTHER_QUEUES = r"^/call/(shipments|refunds|receipts|reports)\."
"""The shop's queues other than ``charges``. They repeat its methods, and each takes schemathesis about a minute."""


@pytest.fixture
def machine() -> str:
    return BANK


@pytest.fixture
def url(portal: BlockingPortal, machine: str, tmp_path: Path) -> Iterator[str]:
    (tokens := tmp_path / "tokens.toml").write_text(f'[tester]\ntoken = "{TOKEN}"\nroles = ["read", "write"]\n')
    with (
        portal.wrap_async_context_manager(local_cluster(replicas=1, state_machine=machine)) as cluster,
        gateway_process(cluster.endpoints, "--tokens", str(tokens), "--timeout", "60") as (_, url),
    ):
        yield url


def run(folder: Path, *command: str | Path) -> str:
    done = subprocess.run(command, cwd=folder, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    assert done.returncode == 0, done.stdout[-12_000:]
    return done.stdout


def test_a_generated_typescript_client_type_checks_and_runs(url: str, tmp_path: Path) -> None:
    for name in ("caller.ts", "package.json"):
        shutil.copy(Path(__file__).with_name("typescript") / name, tmp_path)
    (tmp_path / "node_modules").symlink_to(NODE_MODULES)
    run(tmp_path, "curl", "-fsS", "--noproxy", "*", "--oauth2-bearer", TOKEN, "-O", f"{url}/openapi.json")
    run(tmp_path, NODE_MODULES / ".bin" / "openapi-typescript", "openapi.json", "--output", "bank.ts")
    run(tmp_path, NODE_MODULES / ".bin" / "tsc", "--strict", "--module", "nodenext", "--target", "es2022", "caller.ts")
    assert run(tmp_path, "node", "caller.js", url, TOKEN) == "passed\n"


@pytest.mark.parametrize("machine", [SHOP])
def test_a_generated_python_client_runs(url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The generator skips an operation that it does not understand with a warning, so a warning fails the test."""
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)  # the generator runs ruff
    shutil.copy(Path(__file__).with_name("python_caller.py.txt"), tmp_path / "caller.py")
    run(tmp_path, "curl", "-fsS", "--noproxy", "*", "--oauth2-bearer", TOKEN, "-O", f"{url}/openapi.json")
    options = ["--path", "openapi.json", "--meta", "none", "--output-path", "shop_client", "--fail-on-warning"]
    run(tmp_path, "openapi-python-client", "generate", *options)
    assert run(tmp_path, sys.executable, "caller.py", url, TOKEN) == "passed\n"


@pytest.mark.timeout(1800)
@pytest.mark.parametrize(
    ("machine", "selection"),
    [
        pytest.param(BANK, ["--max-examples", "10"], id="bank"),
        pytest.param(BANK, ["--max-examples", "50"], id="whole bank", marks=pytest.mark.long),
        pytest.param(SHOP, ["--max-examples", "10", "--exclude-path-regex", OTHER_QUEUES], id="shop"),
        pytest.param(SHOP, ["--max-examples", "50"], id="whole shop", marks=pytest.mark.long),
    ],
)
def test_schemathesis_finds_nothing(
    url: str, selection: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """All checks run on every call. A watch never ends, so schemathesis would wait for it forever."""
    monkeypatch.setenv("SCHEMATHESIS_HOOKS", str(Path(__file__).with_name("schemathesis_hooks.py")))
    command = [sys.executable, "-m", "schemathesis.cli", "run", f"{url}/openapi.json", "--no-color", "--checks", "all"]
    command += ["-H", f"Authorization: Bearer {TOKEN}", "--exclude-tag", "watches", "--seed", "1"]
    print(run(tmp_path, *command, *selection))
