"""Writes ``first_release.tar.xz``. It runs with the code of the first release, commit 7792e108:

    PYTHONPATH=<a checkout of it> python tests/system/log_format_3/write_fixtures.py \
        tests/system/log_format_3/first_release.tar.xz

The archive holds:

    shop/        three nodes of the shop, stopped cleanly; ``rows`` has their state
    killed/      three nodes of ``Tally`` after kill -9, each at another applied slot; ``acknowledged`` has the commands
    compacted/   the same, but n3 is behind the start of the other nodes' logs
    *.history    a random log, and the rows that the first release's Applier made of it
"""

import random
import sys
import tarfile
import tempfile
from collections.abc import Callable
from pathlib import Path

import msgspec
import trio
from replog.applier import Applier
from replog.memory_state_store import MemoryStateStore
from replog.requests import CloseSession, Commands, OpenSession, SessionOpened
from replog.sessions import SessionOptions
from replog.state_store import LmdbStateStore
from tally import Tally

from replog import StateMachine
from replog.local_cluster import local_cluster
from replog.paxos.values import NO_OP, Batch, encode_value
from shop_sm import Shop, commands

encode = msgspec.msgpack.encode
SKUS = ("cd", "lp/7", "-x", "a b")
CUSTOMERS = ("ann", "#bob")


def shop_command(chance: random.Random, step: int) -> bytes:
    """Includes what today's shop treats differently: odd ids and currencies, late payments, reused references."""
    sku, customer = chance.choice(SKUS), chance.choice(CUSTOMERS)
    order = f"{chance.choice('o#')}{step // 40}{chance.randrange(2)}"
    currency = "XQQ" if sku == "-x" else "USD"
    wanted = [commands.Wanted(sku, 1)]
    singles = [
        commands.PutProduct(sku, chance.choice(("Disc", "Record")), 100, currency),
        commands.AdjustStock(sku, chance.choice((9, 5, -3, 0)), f"note/{chance.randrange(30)}"),
        commands.RegisterCustomer(customer, chance.choice(("Ann", "Bob", ""))),
        *[commands.PlaceOrder(order, customer, wanted, 0, chance.choice((1, 5_000, 10**7)))] * 3,
        *[commands.PayOrder(order, 100, currency, f"card#{chance.randrange(3)}")] * 3,
        chance.choice((commands.ShipOrder, commands.DeliverOrder, commands.CancelOrder, commands.RefundOrder))(order),
        chance.choice((commands.WithdrawProduct(sku), commands.ExpireOrders(2), commands.ShipOrder(order))),
    ]
    is_batch = chance.random() < 0.2
    return commands.encode_command(commands.Batch(chance.sample(singles, 3)) if is_batch else chance.choice(singles))


def tally_command(chance: random.Random, step: int) -> bytes:
    return chance.choice((b"c%d" % step,) * 8 + (b"fail", b"empty key"))


def write_history(path: Path, machine: StateMachine, command: Callable[[random.Random, int], bytes]) -> None:
    """Sessions repeat commands, skip numbers, close, expire and are evicted."""
    chance, store = random.Random(1), MemoryStateStore()
    applier = Applier(machine, store, SessionOptions(sessions_max=3, session_idle_max_s=5))
    values, numbers, time_ms = [], [], 1_700_000_000_000
    for slot in range(1, 601):
        time_ms += chance.choice((0, 100, 300) * 10 + (6_000,))
        submissions = []
        for _ in range(chance.randint(1, 4)):
            kind, number = chance.random(), chance.choice(numbers[-4:] or [0])
            session = applier._sessions.get(number)
            if kind < 0.15 or slot < 4:
                is_retry = applier.commands_applied > 0  # see "Limits of the replay" in docs/internals/log-storage.md
                submissions.append(
                    OpenSession(bytes([chance.randrange(12)]) * 16 if is_retry else chance.randbytes(16))
                )
            elif kind < 0.18:
                submissions.append(CloseSession(number))
            else:
                first = (session.last_sequence if session else 0) + chance.choice((1, 1, 1, 1, 0, -1, 2))
                payloads = [command(chance, slot) for _ in range(chance.randint(1, 3))]
                submissions.append(Commands(number, first, chance.randint(0, max(first, 0)), payloads))
        values.append(NO_OP if slot % 50 == 0 else encode_value(Batch(time_ms, [*map(encode, submissions)])))
        numbers += [told.session for told in applier.apply(slot, values[-1]) if isinstance(told, SessionOpened)]
    assert applier.commands_repeated > 50
    path.write_bytes(encode({"values": values, "rows": list(store.scan(b"", None))}))


async def write_shop(folder: Path) -> None:
    chance = random.Random(2)
    async with local_cluster(state_machine="shop_sm:Shop", data_dir=folder) as cluster, cluster.client() as client:
        for step in range(200):
            await client.submit(shop_command(chance, step))
        await trio.sleep(1)
    store = LmdbStateStore.open(folder / "n1" / "state")
    (folder / "rows").write_bytes(encode(list(store.scan(b"", None))))
    store.close()


async def write_killed(folder: Path, node_settings: dict[str, float]) -> None:
    acknowledged: list[bytes] = []
    settings = {"node": node_settings}
    async with local_cluster(state_machine="tally:Tally", data_dir=folder, settings=settings) as cluster:
        with trio.CancelScope() as scope:
            async with cluster.client() as client:

                async def submit(count: int) -> None:
                    for _ in range(count):
                        payload = b"c%d" % len(acknowledged)
                        await client.submit(payload, timeout=60)
                        acknowledged.append(payload)

                await submit(20)
                await cluster.stop("n3")
                await submit(30)
                await cluster.stop("n2")
                await cluster.start("n2")
                await submit(300 if "log_tail_slots" in node_settings else 0)
                await trio.sleep(2)
                await submit(25)
                for name in ("n1", "n2"):
                    cluster.kill(name)
                scope.cancel()
    (folder / "acknowledged").write_bytes(b",".join(acknowledged))


def main(archive: Path) -> None:
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        write_history(folder / "tally.history", Tally(), tally_command)
        write_history(folder / "shop.history", Shop(), shop_command)
        trio.run(write_shop, folder / "shop")
        trio.run(write_killed, folder / "killed", {"flush_interval_s": 3600.0})
        trio.run(write_killed, folder / "compacted", {"log_tail_slots": 4, "log_tail_bytes": 1})
        with tarfile.open(archive, "w:xz") as packed:
            for path in sorted(folder.rglob("*")):
                if path.is_file() and path.suffix not in (".log", ".toml") and path.name != "origin":
                    packed.add(path, path.relative_to(folder))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
