"""Names, flags and JSON keys of earlier releases that today's code keeps as aliases."""

from __future__ import annotations

import importlib
import json
from pathlib import Path

import pytest

import replog.cli
import replog.cli_kit
from replog.backup.disaster_recovery import OpenSlot
from replog.moved_modules import CURRENT_PATHS

from .fixtures import fixture_path, unpack
from .releases import TODAY


def test_replog_cli_offers_the_command_line_utilities() -> None:
    names = set(replog.cli.__all__) - {"main"}
    assert names >= {"AsJson", "ExitCode", "new_app", "print_json", "run"}
    for name in names:
        assert getattr(replog.cli, name) is getattr(replog.cli_kit, name)
    assert not hasattr(replog.cli, "no_such_name")


def test_print_text_and_note_accept_text_as_a_keyword(capsys: pytest.CaptureFixture[str]) -> None:
    replog.cli.print_text(text="data")
    replog.cli.note(text="remark")
    assert capsys.readouterr() == ("data\n", "remark\n")


@pytest.mark.parametrize(
    ("module", "name", "value"),
    [
        ("replog.client", "TIMEOUT_S", 10.0),
        ("replog.client", "CALL_BYTES_MAX", 32 * 2**20),
        ("replog.client", "UNSENT_BYTES_MAX", 4 * 2**20),
        ("replog.config", "KIB", 2**10),
        ("replog.config", "MIB", 2**20),
        ("replog.local_cluster", "START_TIMEOUT_S", 20.0),
        ("replog.local_cluster", "STOP_TIMEOUT_S", 10.0),
    ],
)
def test_a_constant_is_importable(module: str, name: str, value: float) -> None:
    assert getattr(importlib.import_module(module), name) == value


@pytest.mark.parametrize(("earlier", "current"), CURRENT_PATHS.items())
def test_a_moved_module_is_importable_by_its_earlier_path(earlier: str, current: str) -> None:
    module = importlib.import_module(earlier)
    assert module is importlib.import_module(current)
    assert module.__spec__.name == current


@pytest.mark.slow
def test_a_new_process_loads_a_pickle_that_names_an_earlier_path() -> None:
    program = (
        "import pickle; page = pickle.loads(b'creplog.service.pages\\nPage\\n.'); "
        "entry = pickle.loads(b'creplog.recipes.kv\\nEntry\\n.'); import replog.recipes; "
        "print(page is replog.Page, entry is replog.recipes.Entry)"
    )
    assert TODAY.run("-c", program).split() == ["True", "True"]


@pytest.mark.slow
def test_inspect_prints_a_session_key_as_nonce_too(tmp_path: Path) -> None:
    dataset = unpack(fixture_path("b0af8f34", "ledger", "stopped"), tmp_path)
    slots = TODAY.replog("inspect", dataset / "n1", "--slots", "1:20")["log"]["slots"]
    opened = [each for slot in slots for each in slot.get("submissions", ()) if each["kind"] == "open_session"]
    assert opened
    assert all(each["nonce"] == each["key"] for each in opened)


@pytest.mark.slow
@pytest.mark.processes
def test_bench_steady_takes_minutes_and_prints_the_original_keys(tmp_path: Path) -> None:
    flags = ["--clients", 2, "--connections", 1, "--replicas", 1, "--results", tmp_path, "--data", tmp_path, "--json"]
    summary = json.loads(TODAY.run("-m", "bench", "steady", "--minutes", 0.05, *flags))
    assert (summary["seconds"], summary["minutes"]) == (3.0, 0.05)
    assert summary["commands"] == summary["answered_sum"]
    assert summary["errors"] == summary["failed"] + summary["unknown"]
    assert summary.keys() >= {"commits_per_slot", "leader_mib_first", "leader_mib_last", "leader_mib_highest"}


@pytest.mark.slow
@pytest.mark.parametrize("minutes", ["0", "nan"])
def test_bench_steady_refuses_an_impossible_duration(minutes: str) -> None:
    output = TODAY.run("-m", "bench", "steady", "--minutes", minutes, "--json", exit_codes=(2,))
    assert "positive number of minutes" in json.loads(output)["error"]["message"]


def test_the_shop_keeps_the_old_names_of_its_replica_checks() -> None:
    replicas = importlib.import_module("shop_sm.replicas")
    assert replicas.look_at_replicas is replicas.survey_replicas
    assert replicas.what_is_in_the_way is replicas.reason_to_wait
    assert replicas.HANGING_LOOKS == replicas.HANGING_POLLS_MAX


def test_an_open_slot_of_a_recovery_plan_keeps_its_json_keys() -> None:
    """``make compat`` cannot compare them, because a cluster that stops has an open slot only by chance."""
    assert {"slot", "held_by", "value_bytes", "time_ms"} <= {*OpenSlot.__struct_encode_fields__}
