"""A printed command that changes a cluster names the endpoints that the user passed."""

import json
import re
import shlex
from pathlib import Path

import attrs
import pytest

from replog import Refused
from replog.cli.app import command
from replog.cli.kit.advice import named_endpoints, with_endpoints
from replog.cli.kit.printing import print_note
from replog.client.admin import upgrade
from replog.wire.status import NodeVersions
from tests.unit.cli.clusters import judge

from .clusters import down, up

ADVICE = "`replog member remove n2 --endpoints '[::1]:9'`"


@pytest.fixture(params=["report", "note", "error"])
def advising(request, monkeypatch):
    async def survey(*_, **__):
        if request.param == "report":
            return judge([up(1), attrs.evolve(down(2), is_voter=False)], voter_count=1)
        if request.param == "error":
            raise Refused("run `replog member remove n2`")
        print_note("run `replog member remove n2`")
        return judge([up(1)], voter_count=1)

    monkeypatch.setattr("replog.cli.cluster.status.survey", survey)


@pytest.mark.slow
@pytest.mark.parametrize("flags", [[], ["--json"]])
def test_advice_names_the_flag_or_the_variable_but_not_the_default(advising, flags, capsys, monkeypatch):
    def advice(*words):
        command(["status", *flags, *words])
        out, err = capsys.readouterr()
        assert not flags or json.loads(out)
        return set(re.findall("`replog member.*?`", out + err))

    assert advice("--endpoints", "[::1]:9") == {ADVICE}
    assert advice() == {"`replog member remove n2`"}
    monkeypatch.setenv("REPLOG_ENDPOINTS", "[::1]:9")  # it may have been set for this one command
    assert advice() == {ADVICE}


@pytest.mark.parametrize("flags", [[], ["--json"]])
def test_the_advice_of_upgrade_status_names_the_endpoints(replog, flags, monkeypatch):
    async def ask(*_, **__):
        node = attrs.evolve(up(1), versions=NodeVersions(machine_max=2, machine_version=1))
        return upgrade.upgrade_status_of(judge([node], voter_count=1))

    monkeypatch.setattr("replog.cli.cluster.upgrade.ask_upgrade_status", ask)
    printed = replog("upgrade", "status", "--endpoints", "127.0.0.1:9", *flags).out
    assert "`replog upgrade activate 2 --endpoints 127.0.0.1:9`" in printed


@pytest.mark.slow
def test_the_advice_of_init_formats_no_node_until_the_user_names_one(replog, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    members = [f"--member=n{number}=127.0.0.1:{number}" for number in (1, 2, 3)]
    first = replog("init", "third", "--node", "n3", *members)
    (advice,) = re.findall("replog (init .*)", first.err)
    assert replog(*shlex.split(advice)).code != 0
    second = replog(*shlex.split(advice.replace("NODE", "n1")))
    assert second.code == 0
    assert advice in second.err  # the same members and cluster id


@pytest.fixture
def named():
    token = named_endpoints.set(("a:1", "b:2"))
    yield
    named_endpoints.reset(token)


@pytest.mark.parametrize("words", ["compact DIRECTORY", "init", "upgrade rehearse B", "call", "join D --endpoints c:3"])
def test_other_commands_stay(named, words):
    assert with_endpoints(f"`replog {words}`") == f"`replog {words}`"


def test_every_command_that_takes_endpoints_gets_them_or_only_reads(named):
    reading = "list|show|status|export|get|scan|tail|wait|check|dump|bundle|top|query|watch|totals|audit|create|archive"
    never_advised = "gateway|bench|serve|webhooks|load|bisect|history"
    reference = (Path(__file__).parents[3] / "docs/reference/cli.md").read_text()
    sections = re.findall(r"^#+ `?((?:replog|shop) [a-z -]+)`?\n(.*?)(?=^#|\Z)", reference, re.M | re.S)
    assert len(sections) > 50
    wrong = []
    for name, text in sections:
        is_changing = "--endpoints" in text and not re.search(f" ({reading}|{never_advised})$", name)
        if with_endpoints(f"`{name} --json`").endswith(" --endpoints a:1,b:2`") != is_changing:
            wrong.append(name)
    assert wrong == []


def test_a_command_that_lacks_required_arguments_shows_a_placeholder(named):
    reference = (Path(__file__).parents[3] / "docs/reference/cli.md").read_text()
    usages = re.findall(r"^((?:replog|shop)(?: [a-z][a-z-]*)+) (.*)\[OPTIONS\]$", reference, re.M)
    assert len(usages) > 50
    for name, arguments in usages:
        if "--endpoints" in (advice := with_endpoints(f"`{name}`")) and not arguments.startswith("["):
            assert ("..." in advice) == bool(arguments), advice
    assert "--replace ... --endpoints" in with_endpoints("`replog join --replace`")
    assert "..." not in with_endpoints("`replog upgrade reindex --timeout 9`, `replog compact --erase`")
    assert "--all --endpoints" in with_endpoints("`replog timer retry --all`")


@pytest.mark.parametrize("flags", [[], ["--json"]])
@pytest.mark.parametrize("other", [{}, {"cluster_id": "ab" * 16}], ids=["same name", "other name"])
def test_advice_never_names_the_endpoints_of_two_clusters(replog, flags, other, monkeypatch):
    async def survey(*_, **__):
        members = [up(1), up(2), down(3), attrs.evolve(up(4), **other)]
        return judge(members, voter_count=3, rival_leaders=[] if other else ["n1", "n4"])

    monkeypatch.setattr("replog.cli.cluster.status.survey", survey)
    printed = replog("status", "--endpoints", "127.0.0.1:8,127.0.0.1:9", *flags).out
    assert set(re.findall(r"--endpoints\s+(\S+)`", printed)) == {"ADDRESS"}
