"""Invalid ``replog member`` requests are refused before a change is submitted."""

import json
from typing import cast

import attrs
import pytest
import trio

from replog.cli.cluster.catch_up_wait import Deadline, ask_members
from replog.cli.cluster.join import RESUME_HINT
from replog.cli.cluster.member import print_change
from replog.cli.views.progress import noting_interruption
from replog.client import Client, Members
from replog.errors import ConfigError, Refused, Unavailable
from replog.operations.joining.membership_changes import PlannedChange, adding, check_vacant, moving, replacing
from tests.unit.cli.conftest import Replog
from tests.unit.cli.fake_nodes import fake_cluster

MEMBERS = Members(version=3, voters=("n1",), learners=("n2",), addresses={"n1": "a:1", "n2": "b:1"}, next_node="n3")


class Leaderless:
    """A fake client whose cluster has no leader until the time ``until_s``."""

    def __init__(self, until_s: float) -> None:
        self.until_s = until_s

    async def members(self, *, timeout: float) -> Members:  # noqa: ASYNC109 - as in Client
        if trio.current_time() < self.until_s:
            await trio.sleep(timeout)
            raise Unavailable("nobody leads.")
        return MEMBERS


async def test_a_command_waits_for_a_leader_until_its_deadline(
    autojump_clock: trio.abc.Clock, capsys: pytest.CaptureFixture[str]
) -> None:
    """The command waits for a leader until its overall deadline, and says on stderr what it is waiting for."""
    began_s = trio.current_time()
    client = cast(Client, Leaderless(until_s=began_s + 40.0))
    with pytest.raises(Unavailable):
        await ask_members(client, Deadline.in_seconds(25.0))
    assert trio.current_time() - began_s == pytest.approx(25.0, abs=1.0)
    assert "waiting for a leader: nobody leads" in capsys.readouterr().err
    assert await ask_members(client, Deadline.in_seconds(25.0)) == MEMBERS


def test_adding_an_existing_member_at_another_address_is_refused() -> None:
    """Adding an existing member at another address is refused, while repeating the same addition is a no-op.

    Otherwise a mistyped node id would change a voter's address and make it unreachable.
    """
    for node in ("n1", "n2"):
        with pytest.raises(ConfigError, match=f"set-address {node}=c:1"):
            adding(node, "c:1")(MEMBERS)
        assert adding(node, MEMBERS.addresses[node])(MEMBERS).voters == ("n1",)
    assert adding("", "b:1")(MEMBERS).addresses == {"n2": "b:1"}
    assert adding("", "c:1")(MEMBERS).addresses == {"n3": "c:1"}


@pytest.mark.parametrize(("address", "is_wipeable"), [("c:1", True), ("b:1", False)])
def test_a_replaced_node_is_not_safe_to_wipe_if_its_address_is_reused(
    address: str, is_wipeable: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    """A replaced node is not reported as safe to wipe if its successor has the same address.

    After ``replog rejoin``, n3 uses the data directory of n2.
    """
    before = attrs.evolve(
        MEMBERS, voters=("n1", "n2"), learners=("n3",), addresses={**MEMBERS.addresses, "n3": address}
    )
    after = attrs.evolve(before, voters=("n1", "n3"), learners=(), addresses={"n1": "a:1", "n3": address})
    print_change(PlannedChange(before, after, replacing("n2", "n3")(before)))
    assert ("n2 may be stopped and wiped." in capsys.readouterr().out) is is_wipeable


def test_replacing_a_removed_node_is_refused() -> None:
    """Replacing a removed node is refused, because it would add a voter and enlarge the quorum.

    Repeating a replacement that has already completed succeeds.
    """
    members = attrs.evolve(MEMBERS, next_node="n4")
    with pytest.raises(ConfigError, match="n2 cannot replace n3, which was already removed"):
        replacing("n3", "n2")(members)
    voting = attrs.evolve(members, voters=("n1", "n2"), learners=())
    assert replacing("n3", "n2")(voting).is_so(voting)


async def test_an_address_at_which_another_member_responds_is_refused() -> None:
    """An address at which another member responds is refused, even under a different host name."""
    with fake_cluster(3) as nodes:
        n2, n3 = (node.address.replace("127.0.0.1", "localhost") for node in nodes[1:])
        with pytest.raises(Refused, match=f"n2 already answers at {n2}; give n4 an address"):
            await check_vacant("n4", n2, MEMBERS)
        await check_vacant("n2", n2, MEMBERS)
        await check_vacant("n4", n3, MEMBERS)  # n3 is no longer a member, so its address may be reused
    await check_vacant("n4", n2, MEMBERS)


def test_set_address_is_done_only_once_the_log_has_the_address() -> None:
    """``set-address`` counts as done only once the log has the address.

    The node that responds may be the moved one, which already knows the new address from its own configuration.
    """
    assert not moving({"n1": "a:1"})(MEMBERS).is_so(MEMBERS)
    told = attrs.evolve(MEMBERS, addressed=("n1",))
    assert moving({"n1": "a:1"})(told).is_so(told)
    assert not moving({"n1": "c:1"})(told).is_so(told)


@pytest.mark.parametrize("version", [0, -1])
def test_if_version_zero_is_refused(replog: Replog, version: int) -> None:
    """``--if-version 0`` must not match any version, because a script that failed to read the version may pass 0."""
    done = replog("member", "remove", "n1", f"--if-version={version}", "--endpoints", "127.0.0.1:9")
    assert (done.code, "--if-version must be at least 1" in done.err) == (2, True)


def test_dry_run_json_has_the_current_and_resulting_versions(capsys: pytest.CaptureFixture[str]) -> None:
    """A dry run's JSON output has both the resulting membership version and the current one."""
    change = PlannedChange(before=MEMBERS, after=MEMBERS, planned=adding("", "c:1")(MEMBERS))
    print_change(change, is_dry_run=True)
    assert "would be version 4" in capsys.readouterr().out
    print_change(change, is_dry_run=True, is_json=True)
    fields = json.loads(capsys.readouterr().out)
    assert (fields["version"], fields["version_before"], fields["learners"]) == (4, 3, ["n2", "n3"])


@pytest.mark.slow
def test_member_list_json_has_roles_lag_and_removed_nodes(replog: Replog) -> None:
    """The JSON output has each node's role and lag, and the removed nodes."""
    with fake_cluster(3) as nodes:
        fields = replog("member", "list", "--json", "--endpoints", nodes[0].address).fields
    assert fields["nodes"]["n2"] == {"role": "follower", "state": "ok", "lag_slots": 0}
    assert (fields["removed"], fields["may_wipe_removed"]) == ([], False)


def test_member_wait_refuses_an_unknown_node_id(replog: Replog) -> None:
    """``member wait`` refuses an unknown node id, instead of waiting for it until the timeout."""
    with fake_cluster(3) as nodes:
        done = replog("member", "wait", "n33", "--endpoints", nodes[0].address)
    assert (done.code, "n33 is not a member" in done.err) == (4, True)


@pytest.mark.parametrize("error", [KeyboardInterrupt(), BaseExceptionGroup("nursery", [KeyboardInterrupt()])])
def test_an_interrupted_join_prints_how_to_resume(error: BaseException, capsys: pytest.CaptureFixture[str]) -> None:
    """An interrupted join prints how to resume, even if a nursery wraps the interrupt in an exception group."""
    with pytest.raises(type(error)), noting_interruption(RESUME_HINT):
        raise error
    assert "run the same command again" in capsys.readouterr().err


@pytest.mark.slow
def test_rejoin_mentions_disaster_recovery_only_for_a_lost_quorum(
    replog: Replog, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Wrong endpoints or a slow leader must not prompt disaster recovery, which can lose acknowledged commands."""
    done = replog("rejoin", "n1", "--endpoints", "127.0.0.1:1", "--timeout", "0.2")
    assert (done.code, "REPLOG_ENDPOINTS" in done.err, "recover" in done.err) == (3, True, False)

    async def no_leader(*_arguments: object) -> None:
        raise Unavailable("no leader answered.")

    monkeypatch.setattr("replog.cli.cluster.join.ask_members", no_leader)
    monkeypatch.setattr("replog.cli.cluster.join._DIAGNOSIS_S", 30.0)
    with fake_cluster(3) as nodes:
        done = replog("rejoin", "n1", "--endpoints", nodes[0].address)
        assert (done.code, "recover" in done.err) == (3, False)
        nodes[1].mood = nodes[2].mood = "hangs_up"
        done = replog("rejoin", "n1", "--endpoints", nodes[0].address)
    assert done.err.index("can lose acknowledged commands") < done.err.index("`replog recover survey`")
