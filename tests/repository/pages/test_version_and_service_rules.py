"""The examples in the rules for versions, services and tests run as written, and so does the deploy of Safe deploys."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from replog.apply.submission_format import Certificate, CodeInForce, Commands, decode_submission
from replog.paxos.membership import Membership
from replog.paxos.values import Batch, decode_value
from tests.repository.imports import ROOT
from tests.verification.scenarios.interpreter import ScenarioInterpreter

from .page_runner import PageRunner


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.parametrize("page", ["version-rules.md", "service-rules.md", "testing-rules.md"])
def test_the_examples_of_a_page_run_as_documented(page: str, tmp_path: Path) -> None:
    folder = tmp_path / "examples"
    folder.mkdir()
    PageRunner(ROOT / "docs/reference" / page, folder).run()
    assert (folder / "session.txt").exists(), "the page has no doctest"


def describe_slot(value: bytes) -> str:
    """Describe a slot in the words of the page's table."""
    decoded = decode_value(value)
    if isinstance(decoded, Membership):
        return "The membership"
    assert isinstance(decoded, Batch)
    (submission,) = decoded.submissions
    match decode_submission(submission):
        case Commands():
            return "A command"
        case Certificate(slot=slot):
            return f"`Certificate` for slot {slot}"
        case CodeInForce(code=code, is_guarded=is_guarded):
            guard = "guarded" if is_guarded else "unguarded"
            return f"`CodeInForce` of `{code}`, {guard}"
        case entry:
            return f"`{type(entry).__name__}`"


def test_the_deploy_in_safe_deploys_has_the_log_of_its_scenario() -> None:
    page = (ROOT / "docs/internals/safe-deploys.md").read_text()
    rows = re.findall(r"^\| (\d+) \| ([^|]+) \|", page, re.MULTILINE)
    documented = {int(slot): entry for slot, entry in rows}

    scenario = (ROOT / "tests/verification/scenarios/deploy_from_start_to_end.txt").read_text()
    cluster = ScenarioInterpreter()
    for command in re.findall(r"^> (.*)", scenario, re.MULTILINE):
        cluster.play(command)

    first_slot = min(documented)
    logged = {slot: describe_slot(value) for slot, value in cluster.checker.chosen.items() if slot >= first_slot}
    assert documented == logged
