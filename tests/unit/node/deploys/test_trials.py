"""The leader tries a version without the log, orders an abort in the log, and keeps its steps ahead of writers."""

import sys
from datetime import date
from uuid import uuid4

import msgspec
import pytest

import replog
from replog.apply.applier import Applier
from replog.apply.deploys import trial_runner
from replog.apply.offline_replay import replay
from replog.apply.submission_format import AbortActivation, FoundCluster
from replog.node.deploys.trials import UNASKED_S_MAX
from replog.paxos.values import Batch, encode_value
from replog.service.versions import trial
from replog.storage.state.memory_store import MemoryStateStore
from replog.wire.upgrade_messages import UpgradeAction, UpgradeRequest, UpgradeState
from tests.verification.changes.cluster import Cluster, Request, version_after_restore

from .deploying import deploy, idle
from .test_deploys_during_preparation import Texts, deployed, numbers
from .test_upgrades import ask, exchange_profiles, follower_of, pass_trial


class Faulty(replog.Service, version=2, previous=Texts):
    rows = replog.Table[int, int]()
    rows.migrate(to=2, old=str, up=lambda text: 1 // (int(text) - 9))


@pytest.fixture
def one_row_a_slice(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(trial_runner, "TRIAL_SLICE_S_MAX", 0)


@pytest.mark.parametrize(
    ("code", "action", "state"),
    [
        (None, UpgradeAction.DRY_RUN, UpgradeState.PASSED),
        (Faulty, UpgradeAction.DRY_RUN, UpgradeState.PAUSED),
        (Faulty, UpgradeAction.ACTIVATE, UpgradeState.REFUSED),
    ],
)
def test_a_dry_run_and_a_refused_activation_log_nothing(one_row_a_slice, code, action, state) -> None:
    cluster = deployed(1)
    if code:
        deploy(cluster, code, 1)
    leader = cluster.wait_for_leader()
    before = leader.driver.applied_through
    assert ask(cluster, leader, 2, action=action).reason.endswith(" 0 rows are done")
    answer = ask(cluster, leader, 2, action=action, aborts=0)
    assert (answer.state, "rows[8]: ZeroDivisionError" in answer.reason) == (state, bool(code))
    assert ask(cluster, leader, action=UpgradeAction.ABORT_DRY_RUN, aborts=0).state is UpgradeState.DONE
    idle(cluster)
    assert leader.driver.applied_through == before


def test_an_activation_whose_client_leaves_during_the_trial_is_forgotten(one_row_a_slice) -> None:
    leader = (cluster := deployed(1)).wait_for_leader()
    ask(cluster, leader, 2)
    idle(cluster, UNASKED_S_MAX + 1)
    assert (leader.driver.applier.versions.newest_machine, leader.driver.applier.upkeep._trials._trials) == (1, {})


def test_an_abort_stops_an_activation_that_is_in_its_trial(one_row_a_slice) -> None:
    leader = (cluster := deployed(1)).wait_for_leader()
    ask(cluster, leader, 2)
    cluster.until(lambda: ask(cluster, leader, action=UpgradeAction.ABORT).state is UpgradeState.DONE)
    deploy(cluster, numbers(1), 1)
    leader = cluster.wait_for_leader()
    assert ask(cluster, leader, 2, aborts=0).state is UpgradeState.REFUSED
    cluster.until(lambda: ask(cluster, leader, 2).state is UpgradeState.DONE)


def test_an_abort_stops_an_activation_whose_trial_its_leader_has_not_seen(one_row_a_slice) -> None:
    cluster = deployed(1)
    assert ask(cluster, cluster.wait_for_leader(), 2).state is UpgradeState.PROPOSED
    deploy(cluster, numbers(1), 1)
    leader = cluster.wait_for_leader()
    cluster.until(lambda: ask(cluster, leader, action=UpgradeAction.ABORT).state is UpgradeState.DONE)
    deploy(cluster, numbers(1), 1)
    assert ask(cluster, cluster.wait_for_leader(), 2, aborts=0).state is UpgradeState.REFUSED


@pytest.mark.slow
@pytest.mark.parametrize("was_prepared", [False, True])
def test_an_abort_needs_every_member_only_after_a_preparation(was_prepared) -> None:
    leader = (cluster := deployed(3)).wait_for_leader()
    if was_prepared:
        pass_trial(cluster, leader)
        leader.request(UpgradeRequest(1, 2))
    ask(cluster, leader, action=UpgradeAction.ABORT)
    idle(cluster)
    cluster.stop(follower_of(cluster).number)
    exchange_profiles(cluster)
    states = {ask(cluster, leader, action=UpgradeAction.ABORT).state for _ in range(6)}
    assert states - {UpgradeState.WAITING} == {UpgradeState.UNREACHED if was_prepared else UpgradeState.DONE}


def test_a_flushed_early_abort_does_not_count_for_the_abort_of_a_later_preparation() -> None:
    (cluster := Cluster(Events)).restart(Indexed())
    cluster._apply(AbortActivation(1, 0))
    Request(cluster, UpgradeAction.ACTIVATE, 2).ask()
    cluster.turn()
    cluster._apply(AbortActivation(2, 1))
    for _ in range(20):
        cluster.turn()
    assert (cluster.versions.aborts, cluster.versions.early_aborts) == (2, 0)


@pytest.mark.parametrize(("cluster_version", "aborts"), [(12, 0), (13, 1)])
def test_an_abort_without_a_preparation_counts_from_cluster_version_13(cluster_version, aborts) -> None:
    applier = Applier(Events(), MemoryStateStore())
    for slot, entry in enumerate([FoundCluster(cluster_version, 1), AbortActivation(1, 0)], 1):
        applier.apply(slot, encode_value(Batch(slot, [msgspec.msgpack.encode(entry)])))
    assert (applier.versions.cluster, applier.versions.aborts) == (cluster_version, aborts)


def test_an_abort_after_the_migration_does_not_fail_the_activation_that_has_yet_to_ask() -> None:
    leader = (cluster := deployed(1)).wait_for_leader()
    cluster.until(lambda: ask(cluster, leader, 2).state is UpgradeState.DONE)
    cluster.until(lambda: ask(cluster, leader, action=UpgradeAction.ABORT).state is UpgradeState.DONE)
    assert ask(cluster, leader, 2, aborts=0).state is UpgradeState.DONE


def test_an_abort_without_a_preparation_spares_a_dry_run() -> None:
    leader = (cluster := deployed(1)).wait_for_leader()
    ask(cluster, leader, 2, action=UpgradeAction.DRY_RUN)
    cluster.until(lambda: ask(cluster, leader, action=UpgradeAction.ABORT).state is UpgradeState.DONE)
    cluster.until(lambda: ask(cluster, leader, 2, action=UpgradeAction.DRY_RUN, aborts=0).state is UpgradeState.PASSED)


@pytest.mark.slow
def test_the_abort_of_a_preparation_stops_an_earlier_dry_run() -> None:
    leader = (cluster := deployed(3)).wait_for_leader()
    ask(cluster, leader, 2, action=UpgradeAction.DRY_RUN)
    pass_trial(cluster, leader)
    leader.request(UpgradeRequest(1, 2))
    ask(cluster, leader, action=UpgradeAction.ABORT)
    idle(cluster)
    assert ask(cluster, leader, 2, action=UpgradeAction.DRY_RUN, aborts=0).state is UpgradeState.REFUSED


def test_an_abort_stops_a_trial_at_cluster_version_12(one_row_a_slice) -> None:
    leader = (cluster := deployed(1, cluster_version=12)).wait_for_leader()
    ask(cluster, leader, 2)
    cluster.until(lambda: ask(cluster, leader, action=UpgradeAction.ABORT).state is UpgradeState.DONE)
    assert ask(cluster, leader, 2, aborts=0).state is UpgradeState.REFUSED


@pytest.mark.slow
def test_an_abort_stops_an_activation_that_is_not_applied_yet() -> None:
    leader = (cluster := deployed(3)).wait_for_leader()
    pass_trial(cluster, leader)
    leader.request(UpgradeRequest(1, 2))
    assert ask(cluster, leader, action=UpgradeAction.ABORT).state is UpgradeState.PROPOSED
    idle(cluster)
    assert (leader.driver.applier.versions.newest_machine, leader.driver.applier.versions.aborts) == (1, 1)


@pytest.mark.slow
def test_a_leader_without_a_quorum_does_not_say_that_there_is_nothing_to_abort() -> None:
    leader = (cluster := deployed(3)).wait_for_leader()
    leader.is_partitioned = True
    assert {ask(cluster, leader, action=UpgradeAction.ABORT).state for _ in range(3)} == {UpgradeState.WAITING}


@pytest.mark.slow
def test_members_that_convert_a_row_differently_refuse_the_activation() -> None:
    leader = (cluster := deployed(3)).wait_for_leader()
    cluster.stop(other := follower_of(cluster).number)
    cluster.start(other, numbers(2)())  # as if each process had computed the factor
    pass_trial(cluster, leader)
    answer = ask(cluster, leader, 2, aborts=0)
    assert (answer.state, leader.driver.applier.versions.newest_machine) == (UpgradeState.REFUSED, 1)
    assert f"n{other} and the leader get different results for one row of rows (test_deploys" in answer.reason
    exchange_profiles(cluster)
    cluster.settle()
    assert not any(node.driver.upgrades.profile.page for node in cluster.nodes)


class Events(replog.Service):
    build = "events"
    events = replog.Table[tuple[str, int], int]()
    by_value = events.index(abs)

    @replog.command
    def append(self, tenant: str, first: int) -> None:
        self.events.update({(tenant, number): 0 for number in range(first, first + 100)})


class Indexed(Events, version=2):
    by_text = Events.events.index(str, since=2)


@pytest.mark.parametrize("action", [UpgradeAction.ACTIVATE, UpgradeAction.REINDEX])
def test_the_steps_end_beside_a_writer_that_inserts_ahead_of_them(action) -> None:
    cluster = Cluster(Events)
    cluster.call(Events.append, "z", 0)
    cluster.restart(Indexed())
    Request(cluster, action, 2).ask()
    for turn in range(15):
        cluster.turn()
        if not cluster.is_working:
            break
        cluster.call(Events.append, "a", 100 * turn)
    assert (turn > 0, cluster.versions.migration) == (True, None)
    cluster.restart()  # this compares every index entry


class Numbers(replog.Service):
    build = "numbers"
    events = replog.Table[tuple[str, int], int]()

    @replog.command
    def append(self, tenant: str, first: int, count: int) -> None:
        self.events.update({(tenant, number): 0 for number in range(first, first + count)})


class Words(replog.Service, version=2, previous=Numbers):
    build = "words"
    events = replog.Table[tuple[str, int], str]()
    events.migrate(to=2, old=int, up=str)


def with_words_deployed(rows: int) -> Cluster:
    """Return a cluster in which the rows of the tenant "a" lie before the table's last key."""
    cluster = Cluster(Numbers)
    cluster.call(Numbers.append, "z", 0, 1)
    cluster.call(Numbers.append, "a", -rows, rows)
    cluster.restart(Words())
    return cluster


@pytest.mark.slow
@pytest.mark.parametrize("is_insert", [False, True])
def test_only_an_insert_adds_steps_and_they_stay_few(is_insert) -> None:
    Request(cluster := with_words_deployed(1500), UpgradeAction.ACTIVATE, 2).ask()
    cluster.turn()
    cluster.turn()
    cluster.call(Numbers.append, "a", 0 if is_insert else -1500, 1500)
    steps = [1]
    for _ in range(7):
        cluster.turn()
        steps.append(cluster.versions.migration.steps)
    assert steps == [1 + turn * (4 if is_insert else 1) for turn in range(8)]


@pytest.mark.slow
def test_a_preparation_gains_on_a_writer_of_rows_without_an_index() -> None:
    Request(cluster := with_words_deployed(200), UpgradeAction.ACTIVATE, 2).ask()
    for turn in range(10):
        if cluster.versions.machine == 2:
            break
        cluster.call(Numbers.append, "a", 127 * turn, 127)  # just below the rows of two steps
        cluster.turn()
    assert cluster.versions.machine == 2


@pytest.mark.usefixtures("one_row_a_slice")
def test_a_trial_ends_beside_a_writer_that_inserts_ahead_of_it() -> None:
    request = Request(cluster := with_words_deployed(9), UpgradeAction.DRY_RUN, 2)
    request.ask()
    (running,) = cluster.leader.upgrades._trials.running.values()
    while not running.report.rows:
        cluster.turn()
    for turn in range(30):
        cluster.call(Numbers.append, "a", 100 * turn, 100)
        cluster.turn()
    assert (running.report.is_done, running.report.problem) == (True, "")


@pytest.mark.usefixtures("one_row_a_slice")
def test_a_trial_converts_rows_while_it_lists_the_keys_and_misses_none(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(trial, "KEYS_PER_CLOCK_CHECK", 4)
    Request(cluster := with_words_deployed(99), UpgradeAction.DRY_RUN, 2).ask()
    (running,) = cluster.leader.upgrades._trials.running.values()
    progress = []
    while not running.report.is_done:
        cluster.turn()
        progress.append(running.report.rows)
    sample_steps = progress.count(0)
    assert (sample_steps <= 36, progress[sample_steps:]) == (True, [*range(1, 101), 100])


def test_a_replay_with_the_old_code_names_the_code_that_an_aborted_preparation_needs() -> None:
    backup = (cluster := Cluster(Events)).back_up()
    cluster.restart(Indexed())
    Request(cluster, UpgradeAction.ACTIVATE, 2).ask()
    cluster.turn()
    cluster._apply(AbortActivation(2, 0))
    with pytest.raises(replog.UnsupportedVersion, match="later backup"):
        replay(Applier(Events(), backup.store()), enumerate(cluster.archive[backup.slot :], backup.slot + 1))


@pytest.mark.parametrize("turns", [1, 2])
def test_impure_code_that_is_deployed_during_the_preparation_aborts_it(turns) -> None:
    class Impure(Events, version=2):
        build = "impure"
        by_text = Events.events.index(lambda _: uuid4(), since=2)

    (cluster := Cluster(Events)).call(Events.append, "a", 0)
    cluster.restart(Indexed())
    Request(cluster, UpgradeAction.ACTIVATE, 2).ask()
    for _ in range(turns):
        cluster.turn()
    cluster.restart(Impure())
    for _ in range(20):
        cluster.turn()
    assert (cluster.versions.newest_machine, cluster.versions.aborts) == (1, 1)


def test_a_preparation_goes_on_with_a_warning_under_code_that_only_reads_the_clock() -> None:
    class Validating(Events, version=2):
        build = "validating"
        by_text = Events.events.index(lambda number: min(number, date.today().year), since=2)

    (cluster := Cluster(Events)).call(Events.append, "a", 0)
    cluster.restart(Indexed())
    Request(cluster, UpgradeAction.ACTIVATE, 2).ask()
    cluster.turn()
    cluster.restart(Validating())
    for _ in range(20):
        cluster.turn()
    assert cluster.versions.machine == 2
    assert "date.today()" in Request(cluster, UpgradeAction.ACTIVATE, 2).ask().warning


def test_a_restored_preparation_waits_for_the_operator() -> None:
    (cluster := Cluster(Events)).restart(Indexed())
    Request(cluster, UpgradeAction.ACTIVATE, 2).ask()
    cluster.turn()
    assert (cluster.versions.newest_machine, version_after_restore(cluster.back_up())) == (2, 1)


def test_a_function_that_exits_fails_the_trial_and_not_the_leader() -> None:
    class Exiting(Events, version=2):
        by_text = Events.events.index(lambda _: sys.exit(), since=2)

    (cluster := Cluster(Events)).call(Events.append, "a", 0)
    cluster.restart(Exiting())
    assert Request(cluster, UpgradeAction.ACTIVATE, 2).ask().state is UpgradeState.REFUSED


@pytest.mark.usefixtures("one_row_a_slice")
def test_a_trial_reports_progress_while_it_lists_the_keys_beside_a_writer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(trial, "KEYS_PER_CLOCK_CHECK", 4)
    (cluster := with_words_deployed(2)).call(Numbers.append, "c", 0, 200)
    Request(cluster, UpgradeAction.DRY_RUN, 2).ask()
    (running,) = cluster.leader.upgrades._trials.running.values()
    while not running.report.rows:
        cluster.turn()
    cluster.call(Numbers.append, "b", 0, 100)  # the listing has passed these keys, and the conversions have not
    before = running.report.rows
    for _ in range(10):
        cluster.turn()
    assert running.report.rows == before + 10
