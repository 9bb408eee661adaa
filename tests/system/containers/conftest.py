"""The fixture that runs a scenario on containers."""

import compileall
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from pathlib import Path

import pytest

from replog.net import resolver
from tests.system.processes.namespaces import Network, missing, run_inside

from .engine import Engine
from .manifests import ROOT, Container

Run = Callable[[Sequence[Container], Callable[[Engine], Awaitable[None]]], None]


@pytest.fixture
def run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Run]:
    """Return a function that runs a scenario in the containers' network. Skip if namespaces are unavailable."""
    if reason := missing():
        pytest.skip(reason)
    for package in ("replog", "shop_sm"):  # as an installation does: a read-only process would compile at every start
        compileall.compile_dir(ROOT / package, quiet=1)
    network = Network()

    def run(containers: Sequence[Container], scenario: Callable[[Engine], Awaitable[None]]) -> None:
        network.numbers = tuple(range(1, len(containers) + 1))
        network.build()
        engine = Engine(tmp_path, network, containers)
        monkeypatch.setattr(resolver, "look_up", engine.look_up)
        try:
            run_inside(network, partial(scenario, engine))
        finally:
            engine.kill(*engine.processes)

    yield run
    network.destroy()
