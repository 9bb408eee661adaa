"""The commands, configuration files and systemd unit on the pages in docs/operate match the code."""

import configparser
import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from replog.cli.app import build_app
from replog.config import environment_variables, load_config
from replog.paxos.effects import NoChangeCode
from tests.unit.cli.conftest import Replog

from .imports import ROOT

PAGES = {path.stem: path.read_text() for path in sorted((ROOT / "docs/operate").glob("*.md"))}
HELP = {}
"""The result of ``--help`` for each command that a page has named so far."""
COMMAND_GROUPS = {"backup", "cert", "config", "debug", "leader", "log", "member", "recover", "table", "timer"}


def blocks(text: str, language: str) -> list[str]:
    """Return the fenced code blocks of one language, with continuation lines joined."""
    return [block.replace("\\\n", "") for block in re.findall(rf"```{language}\n(.*?)```", text, re.DOTALL)]


def commands(text: str) -> set[str]:
    """Return the arguments of every ``replog`` command in a shell block or in inline code."""
    fenced = re.findall(r"(?:^[ $]*|\| )replog ([^#|\n]+)", "".join(blocks(text, "(?:sh|console)")), re.MULTILINE)
    return {*fenced, *re.findall(r"`replog ([^`]+)`", text)}


@pytest.mark.slow
@pytest.mark.parametrize("page", PAGES)
def test_every_command_and_option_exists(page: str, replog: Replog) -> None:
    app = build_app()
    assert commands(PAGES[page])
    for line in commands(PAGES[page]):
        words = line.split()
        assert words[0] in app, line
        is_nested = len(words) > 1 and re.fullmatch("[a-z-]+", words[1]) and words[1] in app[words[0]]
        assert is_nested or len(words) == 1 or words[0] not in COMMAND_GROUPS, line
        name = tuple(words[: 2 if is_nested else 1])
        done = HELP[name] = HELP.get(name) or replog(*name, "--help")
        assert done.code == 0, line
        for option in re.findall(r"--[a-z-]+", line):
            assert option in done.out, line


def test_every_configuration_sample_loads(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A sample that is only a table is appended to the complete file of deploy.md."""
    for name in environment_variables():
        monkeypatch.delenv(name, raising=False)
    complete = blocks(PAGES["deploy"], "toml")[0]
    for sample in blocks("".join(PAGES.values()), "toml"):
        (tmp_path / "replica.toml").write_text(sample if "data_dir" in sample else complete + sample)
        assert len(load_config(tmp_path / "replica.toml").members) == 3


def test_every_environment_variable_is_read() -> None:
    others = {"REPLOG_CONFIG", "REPLOG_ENDPOINTS", "REPLOG_LOG_LEVEL", "REPLOG_LOG_FORMAT", "REPLOG_TLS"}
    assert set(re.findall(r"REPLOG_[A-Z_]+[A-Z]", "".join(PAGES.values()))) <= set(environment_variables()) | others


def test_every_refusal_of_a_membership_change_is_explained() -> None:
    handled_by_the_client = {NoChangeCode.NOT_LEADER, NoChangeCode.NOTHING_TO_DO}
    assert not [code for code in set(NoChangeCode) - handled_by_the_client if code.value not in PAGES["membership"]]


def unit_settings(text: str) -> set[tuple[str, str, str]]:
    """Return the settings of a systemd unit as (section, key, value)."""
    parser = configparser.ConfigParser(strict=False, interpolation=None)
    parser.read_string(text)
    return {(section, *item) for section in parser.sections() for item in parser.items(section)}


def test_the_systemd_unit_restarts_without_limit() -> None:
    """By default systemd gives up after five starts in ten seconds, although a disk may be mounted later."""
    (sample,) = blocks(PAGES["deploy"], "ini")
    shown = unit_settings(sample)
    assert {("Unit", "startlimitintervalsec", "0"), ("Service", "restartsec", "1")} <= shown
    assert shown <= unit_settings((ROOT / "examples/replog.service").read_text())


@pytest.mark.skipif(shutil.which("jq") is None, reason="needs jq")
def test_the_audit_filter_skips_lines_that_are_not_log_events() -> None:
    """systemd writes its own messages to the same journal."""
    (program,) = re.findall(r"jq -cR --unbuffered '(.*)' ", PAGES["tls"])
    audit = {"event": "audit_done", "what": "members"}
    lines = ["Started replog replica.", "", "7", '{"level": "info"}', '{"event": "serving"}', json.dumps(audit)]
    done = subprocess.run(["jq", "-cR", program], input="\n".join(lines), capture_output=True, text=True, check=True)
    assert [json.loads(line) for line in done.stdout.splitlines()] == [audit]
