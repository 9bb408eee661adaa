"""``shop demo``: load real orders into three replicas, kill the leader meanwhile, and verify the totals.

The command exits with code 0 only if every replica has the exact totals and all replicas have the same state digest.
The reported gap is the failover time that a client sees: the longest time without an acknowledged order around a kill.

Before each kill, the load pauses until the previously killed replica is back, so that every kill hits a complete
cluster under load. At 5,000 orders per second the load would otherwise finish first. Rates and gaps exclude these
pauses.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated

import attrs
import trio
from cyclopts import Parameter
lazy from rich.progress import BarColumn, MofNCompleteColumn, TaskID, TextColumn
lazy from rich.progress import Progress as Bar

from replog.cli.kit import (
    AsJson,
    ExitCode,
    WholeNumber,
    new_table,
    print_json,
    print_note,
    print_table,
    print_text,
    stderr_console,
)
from replog.errors import ConfigError, Unavailable
from shop_sm.client import Consistency, LogClient, Reply, ShopClient
from shop_sm.model.money import format_money
from shop_sm.tools.cdnow_dataset import Import, KnownTotals, totals_of
from shop_sm.tools.cdnow_import import OUTSTANDING, Loader, Progress
lazy from replog import LocalCluster, NodeStatus, connect, local_cluster

from .load import read_import

REPLICAS = 3
DOWN_S = 0.5
"""How long a killed leader stays down before it is restarted."""
ORDERS_PER_KILL = 1_000
"""Minimum orders between two kills. With fewer, all would already be in flight, and the kill would hit no load."""
_STATE_MACHINE = "shop_sm:Shop"
_SETTLE_TIMEOUT_S = 20.0
_TIMEOUT_S = 10.0
_POLL_INTERVAL_S = 0.05


def demo(
    *,
    file: Path | None = None,
    kills: Annotated[WholeNumber, Parameter(help="How many times to kill the leader during the load.")] = 1,
    data_dir: Annotated[Path | None, Parameter(metavar="DIR")] = None,
    json: AsJson = False,
) -> int:
    """Load orders into three replicas, kill the leader meanwhile, and verify the totals.

    Example: `shop demo --kills 3`

    Args:
        file: A CDNOW master or sample file. Defaults to the bundled sample of 6,919 orders.
        data_dir: The directory for the replicas' data and logs. Defaults to a temporary one that is deleted on exit.
    """
    if kills < 0:
        raise ConfigError(f"--kills must be 0 or more, not {kills}")
    imported = read_import(file)
    kills_max = max(0, len(imported.purchases) // ORDERS_PER_KILL - 1)
    if kills > kills_max:
        raise ConfigError(f"--kills must be at most {kills_max} for a file with this many orders, not {kills}")
    outcome = trio.run(Demo(imported, kills).run, data_dir)
    if json:
        print_json(outcome.fields())
    else:
        outcome.show()
    return ExitCode.OK if outcome.is_right else ExitCode.BUG


@attrs.frozen
class ReplicaSummary:
    """One replica's slot, state digest and totals at the end of the demo."""

    node: str
    slot: int
    digest: str
    totals: KnownTotals


@attrs.frozen
class Outcome:
    """The result of a demo run.

    Attributes:
        known: The totals computed from the input file.
        gaps_ms: For each kill, the longest time without an acknowledged order.
    """

    known: KnownTotals
    summaries: list[ReplicaSummary]
    gaps_ms: list[float]
    orders_per_s: float
    seconds: float

    @property
    def is_right(self) -> bool:
        return (
            len(self.summaries) == REPLICAS
            and all(one.totals == self.known for one in self.summaries)
            and len({(one.slot, one.digest) for one in self.summaries}) == 1
        )

    @property
    def failover_ms(self) -> float | None:
        return max(self.gaps_ms, default=None)

    def fields(self) -> dict[str, object]:
        """Return the demo's JSON report.

        Each sales total is the minimum over all replicas, so that an order lost by any one replica lowers the total.
        """
        totals = [one.totals for one in self.summaries]
        return {
            "ok": self.is_right,
            "orders": min((one.orders for one in totals), default=0),
            "customers": min((one.customers for one in totals), default=0),
            "units": min((one.units for one in totals), default=0),
            "revenue_minor": min((one.revenue_minor for one in totals), default=0),
            "digests": {one.node: one.digest for one in self.summaries},
            "leader_kills": len(self.gaps_ms),
            "failover_ms": self.failover_ms,
            "gaps_ms": self.gaps_ms,
            "orders_per_s": round(self.orders_per_s),
            "seconds": round(self.seconds, 3),
        }

    def show(self) -> None:
        numbers = ("ORDERS", "CUSTOMERS", "UNITS", "REVENUE", "SLOT")
        table = new_table("", *numbers, "DIGEST", right=numbers)
        table.add_row("known", *_cells(self.known), "", "")
        for one in self.summaries:
            table.add_row(one.node, *_cells(one.totals), f"{one.slot:,}", f"{one.digest[:8]}..")
        print_table(table)
        rate = f"{self.orders_per_s:,.0f} orders/s, each placed and paid, durable on a quorum"
        if self.gaps_ms:
            gaps = ", ".join(f"{gap:.0f} ms" for gap in self.gaps_ms)
            print_text(f"{rate}; leader killed {len(self.gaps_ms)} x, gap seen by clients {gaps}")
        else:
            print_text(rate)
        if self.is_right:
            print_text(("right:", "bold green"), " every replica agrees, to the cent")
        else:
            print_text(("wrong:", "bold red"), " the replicas differ from the file's totals or from each other")


def _cells(totals: KnownTotals) -> tuple[str, str, str, str]:
    return (
        f"{totals.orders:,}",
        f"{totals.customers:,}",
        f"{totals.units:,}",
        format_money(totals.revenue_minor, "USD"),
    )


class PacedLog:
    """A replog client wrapper that can pause new submissions. Commands already in flight still complete."""

    def __init__(self, log: LogClient) -> None:
        self._log = log
        self._is_free = trio.Event()
        self._is_free.set()

    def hold(self) -> None:
        if self._is_free.is_set():
            self._is_free = trio.Event()

    def release(self) -> None:
        self._is_free.set()

    async def submit(self, payload: bytes, *, timeout: float) -> Reply:  # noqa: ASYNC109 - as in LogClient
        await self._is_free.wait()
        return await self._log.submit(payload, timeout=timeout)

    async def query(self, request: bytes, *, consistency: Consistency, timeout: float) -> bytes:  # noqa: ASYNC109 - too
        return await self._log.query(request, consistency=consistency, timeout=timeout)


class Demo:
    """One run of the demo: loads the orders, kills leaders and collects the results."""

    def __init__(self, imported: Import, kills: int) -> None:
        self._import = imported
        self._total = len(imported.purchases)
        self._kill_at = [self._total * number // (kills + 1) for number in range(1, kills + 1)]
        self._next_kill_at: int | None = self._kill_at[0] if kills else None
        self._answered_at_s = 0.0
        self._worst_gap_s = 0.0
        self._held_s = 0.0
        self._done = 0
        self._first_at_s = 0.0
        self._gaps_ms: list[float] = []
        self._leader = ""

    async def run(self, data_dir: Path | None) -> Outcome:
        """Run the demo. Raises ``Unavailable`` if the replicas do not start or do not converge at the end."""
        async with local_cluster(replicas=REPLICAS, state_machine=_STATE_MACHINE, data_dir=data_dir) as cluster:
            self._leader = await cluster.leader()
            print_note(f"{REPLICAS} replicas at {', '.join(cluster.endpoints)}; {self._leader} leads")
            begun_s = trio.current_time()
            async with cluster.client(name="shop demo") as client, trio.open_nursery() as nursery:
                log = PacedLog(client)
                nursery.start_soon(self._kill_leaders, cluster, log)
                with self._bar() as (bar, task):
                    loader = Loader(
                        ShopClient(log, timeout_s=_TIMEOUT_S),
                        self._import,
                        outstanding=OUTSTANDING,
                        watch=lambda progress: self._watch(progress, log, bar, task),
                    )
                    await loader.load()
            seconds = trio.current_time() - begun_s
            loading_s = self._answered_at_s - self._first_at_s - self._held_s
            summaries = await self._settled(cluster)
        return Outcome(
            totals_of(self._import.purchases),
            summaries,
            self._gaps_ms,
            self._total / loading_s if loading_s else 0.0,
            seconds,
        )

    # --- the load, as clients see it ---

    def _watch(self, progress: Progress, log: PacedLog, bar: Bar, task: TaskID) -> None:
        now_s = trio.current_time()
        if self._done:
            self._worst_gap_s = max(self._worst_gap_s, now_s - self._answered_at_s)
        elif progress.done:
            self._first_at_s = now_s
        self._answered_at_s = now_s
        self._done = progress.done
        if self._next_kill_at is not None and self._done >= self._next_kill_at:
            log.hold()
        if progress.done % 64 == 0 or progress.done == progress.total:
            rate = progress.done / max(now_s - self._first_at_s - self._held_s, 0.001)
            bar.update(task, completed=progress.done, rate=f"{rate:,.0f} orders/s", leader=f"{self._leader} leads")

    @contextmanager
    def _bar(self) -> Iterator[tuple[Bar, TaskID]]:
        columns = (
            TextColumn("orders"),
            BarColumn(),
            MofNCompleteColumn(),
            TextColumn("{task.fields[rate]}"),
            TextColumn("{task.fields[leader]}"),
        )
        console = stderr_console()
        with Bar(*columns, console=console, transient=True, disable=not console.is_terminal) as bar:
            yield bar, bar.add_task("orders", total=self._total, rate="", leader="")

    # --- the faults ---

    async def _kill_leaders(self, cluster: LocalCluster, log: PacedLog) -> None:
        for number, at in enumerate(self._kill_at, 1):
            await self._wait_until_done(at)
            await self._kill_leader(cluster, log, self._kill_at[number] if number < len(self._kill_at) else None)

    async def _kill_leader(self, cluster: LocalCluster, log: PacedLog, next_kill_at: int | None) -> None:
        """Kill the leader with SIGKILL, measure the longest gap between acknowledged orders, and restart it."""
        killed = await cluster.leader()
        self._next_kill_at = next_kill_at
        self._end_hold(log)
        await self._wait_until_done(self._done + OUTSTANDING)
        self._worst_gap_s = 0.0
        done_before = self._done
        cluster.kill(killed)
        self._leader = await cluster.leader()
        # The load pauses at next_kill_at, so do not wait beyond it. Kills are further apart than the number of orders
        # in flight, so some orders have been acknowledged by then.
        await self._wait_until_done(min(self._done + 1, next_kill_at or self._total))
        await trio.sleep(DOWN_S)
        gap_ms = round(self._worst_gap_s * 1000, 1)
        self._gaps_ms.append(gap_ms)
        print_note(
            f"killed {killed} at order {done_before:,}: {self._leader} took over, {gap_ms:.0f} ms without an answer"
        )
        await cluster.start(killed)
        print_note(f"restarted {killed} from its data directory")

    def _end_hold(self, log: PacedLog) -> None:
        """Resume the load, and exclude the deliberate pause from the measured gap and rate."""
        now_s = trio.current_time()
        self._held_s += now_s - self._answered_at_s
        self._answered_at_s = now_s
        log.release()

    async def _wait_until_done(self, orders: int) -> None:
        while self._done < min(orders, self._total):  # noqa: ASYNC110 - polling every millisecond is precise enough
            await trio.sleep(0.001)

    # --- the end ---

    async def _settled(self, cluster: LocalCluster) -> list[ReplicaSummary]:
        """Wait until all replicas are at the same slot and return their summaries. Raises ``Unavailable``."""
        with trio.move_on_after(_SETTLE_TIMEOUT_S):
            while True:
                summaries = [await self._summarise_replica(cluster, name) for name in cluster.nodes]
                if len({one.slot for one in summaries}) == 1:
                    return summaries
                await trio.sleep(_POLL_INTERVAL_S)
        raise Unavailable(f"the replicas are still at different slots after {_SETTLE_TIMEOUT_S:.0f} s")

    async def _summarise_replica(self, cluster: LocalCluster, name: str) -> ReplicaSummary:
        """Read one replica's totals and digest. Retry if the client failed over or the slot changed meanwhile."""
        while True:
            async with connect([cluster.endpoint(name)], name="shop demo", tls=cluster.tls) as log:
                shop = ShopClient(log, timeout_s=_TIMEOUT_S, consistency="stale")
                before: NodeStatus = await log.status(timeout=_TIMEOUT_S)
                totals = await shop.totals()
                after = await log.status(timeout=_TIMEOUT_S)
            if (name, before.applied_through) == (after.node, after.applied_through) and before.node == name:
                break
            await trio.sleep(_POLL_INTERVAL_S)
        rows = totals.currencies
        return ReplicaSummary(
            name,
            after.applied_through,
            after.digest,
            KnownTotals(
                orders=sum(row.orders for row in rows),
                customers=totals.customer_count,
                units=sum(row.units for row in rows),
                revenue_minor=sum(row.revenue_minor for row in rows),
            ),
        )
