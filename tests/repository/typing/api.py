"""A program that mypy checks and no test runs.

It uses every name that ``replog`` exports, so an incompatible change to a public signature fails the type check.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, NamedTuple, assert_type

import replog
import replog.blocking


class Counter(replog.StateMachine):
    def apply(self, state: replog.State, command: replog.Command) -> bytes:
        assert_type(state.get(b"total"), bytes | None)
        assert_type(state.get(b"total", b"0"), bytes)
        state.put(b"total", command.payload)
        state.delete(b"other")
        return b"%d in slot %d, %d ms" % (command.offset, command.slot, command.time_ms)

    def query(self, view: replog.StateView, request: bytes) -> bytes:
        for key, value in view.scan(b"a", is_reverse=True):
            assert_type((key, value), tuple[bytes, bytes])
        return view.get(request, b"")


async def ask(endpoints: list[str]) -> None:
    options = replog.ClientOptions(timeout_s=1.0, timing=True)
    tls = replog.TlsOptions(certificate="tls.crt", key=Path("tls.key"), ca="ca.crt")
    async with replog.connect(endpoints, name="program", options=options, tls=tls) as client:
        assert_type(client, replog.Client)
        receipt = await client.submit(b"1", timeout=1.0)
        assert_type(receipt, replog.Receipt)
        assert_type(receipt.reply, bytes)
        assert_type(receipt.timing, replog.Timing | None)
        assert_type(await client.submit_many([b"1", b"2"]), list[replog.Receipt])
        assert_type(await client.query(b"", consistency="stale"), bytes)
        assert_type(await client.read(b"", consistency="linearizable"), replog.Answer)
        assert_type(await client.status(), replog.NodeStatus)
        await client.transfer_leadership("n2")
        members: replog.Members = await client.members()
        await client.change_members(members.voters, [members.next_node], addresses={members.next_node: "h:1"})
        async for entry in client.follow(from_slot=1, genesis=""):
            assert_type(entry, replog.LogEntry)
            assert_type(entry.value, bytes)
            decoded = replog.decode_entry(entry)
            assert_type(decoded, replog.DecodedEntry)
            assert_type(decoded.commands, tuple[replog.LoggedCommand, ...])


class Alarm(replog.StateMachine):
    def apply(self, state: replog.TimerState, command: replog.Command) -> bytes:
        state.schedule("alarm", command.time_ms + 1000, b"ring")
        state.cancel(b"other")
        return Counter().apply(state, command)


async def watch(client: replog.Client, blocking: replog.blocking.Client, table: replog.Watchable[str, int]) -> None:
    async with client.watch(b"flags/", after=None) as changes:
        assert_type(changes, replog.Watch[bytes, bytes])
        async for batch in changes:
            assert_type(batch, replog.WatchBatch[bytes, bytes])
            assert_type((batch.reset, batch.cursor), tuple[bool, str])
    assert_type((await anext(client.watch(table))).changes[0], replog.Change[str, int])
    assert_type(next(blocking.watch(Stock.counts)).changes[0].value, int | None)


async def ask_one_node(address: str) -> None:
    assert_type(await replog.ask_status(address, timeout=1.0), replog.NodeStatus)
    assert_type(await replog.ask_query(address, b""), replog.Answer)
    await replog.ask_transfer(address, "n2")


async def use_the_aliases(address: str) -> None:
    try:
        assert_type(await replog.get_node_status(address, timeout=1.0), replog.NodeStatus)
        assert_type(await replog.query_node(address, b""), replog.QueryResult)
        await replog.request_leader_transfer(address, "n2")
    except (replog.PermissionDenied, replog.DataCorrupted, replog.DiskRolledBack) as error:
        assert_type(error.is_transient, bool)


def ask_from_a_thread(endpoints: tuple[str, ...]) -> None:
    with replog.blocking.connect(endpoints, options=replog.ClientOptions()) as client:
        assert_type(client, replog.blocking.Client)
        assert_type(client.submit(b"1"), replog.Receipt)
        assert_type(client.submit_many([b"1", b"2"]), list[replog.Receipt])
        assert_type(client.query(b""), bytes)
        assert_type(client.read(b"", consistency="stale"), replog.Answer)
        assert_type(client.status(), replog.NodeStatus)
        log = client.follow()
        for entry in log:
            assert_type(entry, replog.LogEntry)
        assert_type(log.genesis, str)
        log.close()


async def embed(folder: str) -> None:
    members = {"n1": "10.0.0.1:7101", "n2": "10.0.0.2:7101", "n3": "10.0.0.3:7101"}
    replog.format_directory(folder, node="n1", members=members, cluster="counters")
    replog.format_directory(Path(folder), node=replog.NodeId(1), members=[replog.NodeId(1)], cluster="counters")
    config = replog.ReplicaConfig(data_dir=folder, members=members, node=replog.NodeOptions(flush_interval_s=1.0))
    assert_type(config.members, dict[replog.NodeId, str])
    assert_type(config.data_dir, Path)
    assert_type(replog.load_config(Path("replica.toml"), {"bind": "0.0.0.0:7101"}), replog.ReplicaConfig)
    assert_type(replog.config_from_environment().bootstrap, replog.BootstrapOptions)
    async with replog.open_replica(config, Counter(), options=replog.ClientOptions()) as replica:
        assert_type(replica, replog.EmbeddedReplica)
        assert_type(await replica.submit(b"1"), replog.Receipt)
        assert_type(await replica.read(b"", consistency="stale"), replog.Answer)
        assert_type(replica.status(), replog.NodeStatus)
        async for term in replica.leadership():
            async with term:
                assert_type(term, replog.Term)
                assert_type(term.fence, int)
    await replog.run_replica(config, Counter())


async def start_a_cluster() -> Mapping[str, int]:
    async with replog.local_cluster(replicas=3, state_machine="tests.repository.typing.api:Counter") as cluster:
        assert_type(cluster, replog.LocalCluster)
        assert_type(cluster.endpoints, tuple[str, ...])
        async with cluster.client(name="program", options=replog.ClientOptions()) as client:
            assert_type(client, replog.Client)
        return cluster.pids


def advice(error: replog.ReplogError) -> str:
    match error:
        case replog.Unavailable() | replog.Overloaded() | replog.StorageFull():
            return "again"
        case replog.OutcomeUnknown() | replog.SessionExpired() | replog.ClusterReplaced():
            return "look first"
        case (
            replog.ChangeRefused()
            | replog.CommandFailed()
            | replog.Compacted()
            | replog.CommandTooLarge()
            | replog.IdempotencyConflict()
            | replog.NotAllowed()
            | replog.Refused()
            | replog.ConfigError()
        ):
            return "mend it"
        case (
            replog.Damaged()
            | replog.SetBack()
            | replog.StorageError()
            | replog.StateDiverged()
            | replog.MemberRemoved()
        ):
            return f"{replog.__version__}, exit code {error.exit_code}, {len(error.results)} results"
    return ""


STRICT_WARNINGS: list[type[Warning]] = [replog.NondeterminismWarning]


class Stock(replog.Part):
    counts = replog.Table[str, int]()
    by_count: replog.Index[str, int, int] = counts.index(lambda count: count, unique=True)
    by_both: replog.Index[str, int, tuple[str, int]] = counts.index(lambda name, count: (name[:1], count))


class Warehouse(replog.Service):
    stock = Stock()

    @replog.command
    def add(self, name: replog.Secret[str]) -> None:
        try:
            self.stock.counts[name] = 1
        except replog.Duplicate:
            raise replog.Rejected(name) from None

    @replog.query
    def count(self, name: str) -> int:
        return self.stock.counts[name]

    @replog.query
    def scarce(self, cursor: str | None) -> replog.Page[str, int]:
        with self.atomic():
            return self.stock.by_count.page(10, cursor, stop=5)

    @replog.invariant
    def has_no_zero(self) -> bool:
        return all(self.stock.counts.values())


async def typed_calls(view: replog.ClientView) -> type[replog.ConfigError]:
    assert_type(await view.call(Warehouse.count, "a"), int)
    return replog.SchemaChanged


def skipped(error: replog.UndecodableChange) -> str:
    return f"{len(error.keys)} rows of {error.table}"


def step(state: replog.TimerState, migration: replog.Migration) -> type[replog.ConfigError]:
    state.schedule(b"next", migration.time_ms, migration.cursor)
    return replog.UnsupportedVersion


async def upgrade(client: replog.Client) -> None:
    assert_type(await client.upgrade_status(), replog.UpgradeStatus)
    assert_type((await client.activate_version(2, timeout=60.0)).is_migrating, bool)
    assert_type(await client.activate_version(2), replog.UpgradeResult)


@replog.dropped("note", fax="none")
class Task(NamedTuple):
    owner: Annotated[int, replog.Stored("assignee", default=0)]


assert_type(Task(owner=1).owner, int)
