"""``replog upgrade rehearse`` passes over a call that uses a setting, and still compares the other calls."""

import json
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from replog.apply.loader import load_state_machine
from tests.unit.cli.conftest import Replog, replog

from .billing import Log, call

__all__ = ["replog"]

type Rehearse = Callable[..., dict[str, Any]]

CONFIG = "import os\nRATE = int(os.environ['REHEARSED_RATE'])\n"
APP = """
import dataclasses, functools, logging, os, pathlib, uuid
import replog

logging.getLogger(__name__).setLevel(os.environ.get("REHEARSED_LEVEL", "INFO"))
URL = os.environ.get("REHEARSED_URL")
FEE = {fee}
{module}

@dataclasses.dataclass(frozen=True)
class Charge:
    cents: int
    id: uuid.UUID = dataclasses.field(default_factory=lambda: uuid.uuid4())

class App(replog.Service):
    charges = replog.Table[int, Charge]()
    {body}

    @replog.command
    def tax(self) -> int:
        return {value}

    @replog.command
    def charge(self) -> None:
        self.charges[1] = Charge(FEE)
"""
READ = "int(os.environ['REHEARSED_RATE'])"
SETTINGS = {
    "global": (f"RATE = {READ}", "", "RATE"),
    "derived": (f"RATE = {READ}\nHALF = RATE * 50\nWHOLE = HALF * 2", "", "WHOLE"),
    "imported": ("from rehearsed_config import RATE as TAX", "", "TAX"),
    "branch": (f"RATE = 0\nif {READ} > 7:\n    RATE = 1", "", "RATE"),
    "function": (f"def read():\n    return {READ}\nRATE = read()", "", "RATE"),
    "container": (f"RATES = {{}}\nRATES.update(tax={READ})", "", "RATES['tax']"),
    "file": ("RATE = int(pathlib.Path(__file__).with_name('rate').read_text())", "", "RATE"),
    "default": (
        f"@dataclasses.dataclass\nclass Config:\n    rate: int = {READ}",
        "",
        "dataclasses.astuple(Config())[0]",
    ),
    "class": ("", f"RATE = {READ}", "self.RATE"),
    "object": (f"class Tax:\n    def __init__(self):\n        self.rate = {READ}\nTAX = Tax()", "", "TAX.rate"),
    "cached": (f"@functools.cache\ndef rate():\n    return {READ}", "", "rate()"),
}


@pytest.fixture
def rehearsed(
    replog: Replog, new_log: Callable[..., Log], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Rehearse]:
    """Return a function that logs two calls of ``tax`` and one of ``charge`` at the rate 7, and rehearses them."""
    folder = tmp_path / "code"
    folder.mkdir()
    monkeypatch.syspath_prepend(folder)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)

    def forget() -> None:
        sys.modules.pop("rehearsed_app", None)
        sys.modules.pop("rehearsed_config", None)

    def install(kind: str, rate: int, fee: int) -> None:
        forget()
        module, body, value = SETTINGS[kind]
        (folder / "rehearsed_app.py").write_text(APP.format(module=module, body=body, value=value, fee=fee))
        (folder / "rehearsed_config.py").write_text(CONFIG)
        (folder / "rate").write_text(str(rate))
        monkeypatch.setenv("REHEARSED_RATE", str(rate))

    def run(kind: str, *, rate: int, fee: int = 1) -> Any:
        install(kind, 7, 1)
        leader = load_state_machine("rehearsed_app:App")
        log = new_log(leader)
        log.save()
        app = sys.modules["rehearsed_app"].App
        log.submit(call(app.tax), call(app.tax), call(app.charge))
        log.close_segment()
        install(kind, rate, fee)
        options = "--archive", log.archive, "--state-machine", "rehearsed_app:App", "--json"
        return json.loads(replog("upgrade", "rehearse", log.backup, *options).out)

    yield run
    forget()


QUICK = ("derived", "cached")


@pytest.mark.parametrize(
    "kind", [kind if kind in QUICK else pytest.param(kind, marks=pytest.mark.slow) for kind in SETTINGS]
)
def test_another_setting_is_inconclusive(rehearsed: Rehearse, kind: str) -> None:
    result = rehearsed(kind, rate=19)
    assert (result["verdict"], list(result["inconclusive"].values())) == ("INCONCLUSIVE", [2])


def test_the_same_setting_is_the_same(rehearsed: Rehearse) -> None:
    assert rehearsed("global", rate=7)["verdict"] == "SAME"


@pytest.mark.parametrize("kind", ["class", pytest.param("object", marks=pytest.mark.slow)])
def test_a_setting_does_not_excuse_a_call_that_does_not_use_it(rehearsed: Rehearse, kind: str) -> None:
    difference = rehearsed(kind, rate=19, fee=2)["difference"]
    assert difference["methods"] == ["charge"]
