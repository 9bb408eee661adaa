"""docs/OPERATING.md tells the truth: its tables are those of the code, and its examples run."""

from __future__ import annotations

import configparser
import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from replog.cli.app import build_app
from tests.unit.cli.conftest import Replog

ROOT = Path(__file__).parents[2]
PAGE = (ROOT / "docs" / "OPERATING.md").read_text()


def unit(text: str) -> set[tuple[str, str, str]]:
    """Each setting of a unit of systemd with its section, by which alone it is found."""
    parser = configparser.ConfigParser(strict=False, interpolation=None)
    parser.read_string(text)
    return {(section, *item) for section in parser.sections() for item in parser.items(section)}


def test_the_unit_never_gives_up() -> None:
    """After five starts in ten seconds systemd would, though what lacks may be there a minute later."""
    (sample,) = re.findall(r"```ini\n(.*?)```", PAGE, re.DOTALL)
    told = unit(sample)
    assert {("Unit", "startlimitintervalsec", "0"), ("Service", "restartsec", "1")} <= told
    assert told <= unit((ROOT / "examples" / "replog.service").read_text())


@pytest.mark.skipif(shutil.which("jq") is None, reason="needs jq")
def test_the_audit_goes_on_behind_what_is_no_line_of_the_log() -> None:
    """systemd tells in the same journal that the service started."""
    (program,) = re.findall(r"jq -cR --unbuffered '(.*)' ", PAGE)
    audit = {"event": "audit_done", "what": "members"}
    lines = ["Started replog replica.", "", "7", '{"level": "info"}', '{"event": "serving"}', json.dumps(audit)]
    done = subprocess.run(["jq", "-cR", program], input="\n".join(lines), capture_output=True, text=True, check=True)
    assert [json.loads(line) for line in done.stdout.splitlines()] == [audit]


def test_every_command_on_the_page_is_there(replog: Replog) -> None:
    """No page tells to type what is no command; every option that stands with it exists."""
    app = build_app()
    for line in set(re.findall(r"`replog ([^`]+)`", PAGE)):
        words = line.split()
        assert words[0] in app, line
        command = [word for word in words[:2] if re.fullmatch("[a-z]+", word)]
        depth = 2 if words[0] in ("leader", "log", "config", "cert", "backup", "recover") else 1
        done = replog(*command[:depth], "--help")
        assert done.code == 0, line
        page = done.out
        for option in re.findall(r"--[a-z-]+", line):
            assert option in page, line
