"""What ``replog dev`` tells its user, without a cluster."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any, ClassVar

import pytest
import trio

from replog import ConfigError, LocalCluster, NodeId, format_directory
from replog.cli.node.dev import _DevOptions, _Screen, _wait_for_start, dev
from replog.cli.node.dev_gateway import DevGateway

REPORT: Any = SimpleNamespace(members=[SimpleNamespace(admin_address="127.0.0.1:9")])


def screen_of(gateway: DevGateway, *, is_service: bool) -> _Screen:
    unused: Any = None
    return _Screen(_DevOptions(3, 7101, None, "app:App", is_service=is_service), unused, unused, unused, gateway)


def test_a_service_gets_the_console_and_a_hint_to_call_it() -> None:
    gateway = DevGateway("")
    gateway.url = "http://127.0.0.1:8"
    screen = screen_of(gateway, is_service=True)
    assert screen.addresses(REPORT)[0][:2] == ("console", "http://127.0.0.1:8/console/")
    assert screen.hints()[0] == "replog call"


def test_a_plain_state_machine_gets_neither() -> None:
    screen = screen_of(DevGateway("it is not a service"), is_service=False)
    assert [label for label, _, _ in screen.addresses(REPORT)] == ["page", "gateway"]
    assert "replog call" not in screen.hints()


@pytest.mark.slow
async def test_the_start_has_no_time_limit(tmp_path: Path, autojump_clock: object) -> None:
    class Slow(LocalCluster):
        pids: ClassVar[dict[str, int]] = {"n1": 1}

        async def _role(self, name: str, timeout_s: float = 0) -> str:
            await trio.sleep(1)
            return "leader" if trio.current_time() > 600 else ""

        def _check_alive(self, name: str) -> None:
            pass

    await _wait_for_start(Slow(tmp_path, {NodeId(1): "127.0.0.1:1"}, "app:App", {}))
    assert trio.current_time() > 600


def test_a_sole_node_without_its_configuration_file_is_refused(tmp_path: Path) -> None:
    format_directory(tmp_path / "n1", node="n1", members={"n1": "127.0.0.1:7101"}, cluster="dev")
    (tmp_path / "n1.log").touch()
    with pytest.raises(ConfigError, match=r"n1\.toml"):
        dev(data_dir=tmp_path)
