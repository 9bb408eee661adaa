"""The output of ``replog schema check`` is enough to change a service on real nodes, under load from an old client."""

import importlib
import sys
from pathlib import Path

import pytest
import trio

import replog
from replog.cli.kit.exit_codes import ExitCode
from tests.unit.cli.cluster.schema_advice import follow
from tests.unit.cli.cluster.test_schema import DEPLOYED

pytestmark = [pytest.mark.processes, pytest.mark.long]


@pytest.mark.slow
async def test_a_renamed_method_a_changed_parameter_and_a_renamed_result_field_ship_without_a_failed_call(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    changed = DEPLOYED.replace("_release", "_end_hold").replace("def held(", "def reserved(")
    changed = changed.replace("count: int = 1", "count: Decimal = Decimal(1)").replace("total", "amount")
    (tmp_path / "first_store.py").write_text(DEPLOYED)
    (tmp_path / "undeclared_store.py").write_text(changed)
    monkeypatch.syspath_prepend(tmp_path)
    old = importlib.import_module("first_store")
    calls = 0

    async def load(client: replog.Client) -> None:
        nonlocal calls
        while True:
            await client.call(old.Shop.hold, name := f"item {calls}")
            assert name in await client.call(old.Shop.held)
            assert await client.call(old.Shop.buy, name, 2) == old.Receipt(6)
            calls += 1

    async def more_calls() -> None:
        wanted = calls + 5
        while calls < wanted:  # noqa: ASYNC110 - a counter
            await trio.sleep(0.05)

    async with (
        replog.local_cluster(state_machine="first_store:Shop") as cluster,
        cluster.client(options=replog.ClientOptions(timeout_s=120)) as client,
        trio.open_nursery() as nursery,
    ):

        async def run(*words: str) -> tuple[int, str]:
            command = [sys.executable, "-m", "replog", *words, "--endpoints", ",".join(cluster.endpoints)]
            done = await trio.run_process([*command, "--timeout=120"], cwd=tmp_path, capture_stdout=True, check=False)
            return done.returncode, done.stdout.decode()

        nursery.start_soon(load, client)
        await more_calls()
        code, printed = await run("schema", "check", "--state-machine", "undeclared_store:Shop")
        assert code == 1
        await cluster.stop("n1", timeout_s=60)
        with pytest.raises(replog.Unavailable, match="pending timers call _release"):
            await cluster.start("n1", timeout_s=60, state_machine="undeclared_store:Shop")
        assert cluster.exit_code("n1") == ExitCode.USAGE

        (tmp_path / "undeclared_store_v1.py").write_text((tmp_path / "first_store.py").read_text())
        (tmp_path / "second_store.py").write_text(follow(changed, printed))
        assert (await run("schema", "check", "--state-machine", "second_store:Shop"))[0] == 0
        for name in cluster.nodes:
            if name != "n1":
                await cluster.stop(name, timeout_s=60)
            await cluster.start(name, timeout_s=60, state_machine="second_store:Shop")
            await more_calls()
        assert (await run("upgrade", "activate", "2"))[0] == 0
        await more_calls()
        new = importlib.import_module("second_store")
        assert await client.call(new.Shop.buy, "item", new.Decimal("1.5")) == new.Receipt(4)
        nursery.cancel_scope.cancel()
