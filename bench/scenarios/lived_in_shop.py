"""The data directories of a lived-in shop (``load.shop_history``). They are filled once, and each run uses a copy."""

import itertools
import tempfile
import time
from pathlib import Path

import trio

from bench.child_process import run_replog
from bench.errors import BenchError
from bench.load.shop_history import history
from bench.node_exits import checked_cluster
from replog.cli.kit import print_note
from replog.state_machine import version_range
from shop_sm import Shop
from shop_sm.commands import encode_command
from shop_sm.results import BatchDone, Refusal, decode_result

SHOP_MACHINE = "shop_sm:Shop"
PASSWORD = "a benchmark's password"
_PASSWORD_HASH = "$argon2id$v=19$m=8,t=1,p=1$fm7wz0IVSLTOIuhVQpLUnw$ho1a1b+AHh3lz/g2byBdKsU1OKv4G0E8QI7UGpdYbVo"
_BATCHES_PER_CALL = 8
_TIMEOUT_S = 600.0


def lived_in_shop(parent: Path, orders: int, unpaid_percent: int = 10) -> Path:
    """Return the directory of a stopped cluster of three nodes. Fill it, unless ``parent`` has it already."""
    shop = parent / f"lived-in-shop-v{version_range(Shop())[1]}-{orders}-{unpaid_percent}"
    if not shop.exists():
        print_note(f"filling a shop with {orders:,} orders, of which {unpaid_percent}% are unpaid")
        try:
            parent.mkdir(parents=True, exist_ok=True)
            with tempfile.TemporaryDirectory(dir=parent) as unfinished:
                trio.run(_fill, Path(unfinished), orders, unpaid_percent).rename(shop)
        except OSError as error:
            raise BenchError(f"cannot fill a shop in {parent}: {error}; choose another directory.") from error
    return shop


async def _fill(folder: Path, orders: int, unpaid_percent: int) -> Path:
    """Apply the history on one node and restore its backup three times, which is faster than three applying it."""
    backup = folder / "shop.backup"
    shop = folder / "shop"
    today = int(time.time()) // 86_400
    batches = history(orders, today, _PASSWORD_HASH, unpaid_share=unpaid_percent / 100)
    async with (
        checked_cluster(replicas=1, state_machine=SHOP_MACHINE, data_dir=folder / "one") as cluster,
        cluster.client() as client,
    ):
        while payloads := [encode_command(batch) for batch in itertools.islice(batches, _BATCHES_PER_CALL)]:
            for receipt in await client.submit_many(payloads, timeout=_TIMEOUT_S):
                done = decode_result(receipt.reply)
                if not isinstance(done, BatchDone) or any(isinstance(one, Refusal) for one in done.results):
                    raise BenchError(f"the shop refused a command of its history in slot {receipt.slot}.")
        await run_replog("backup", "create", backup, "--endpoints", cluster.endpoints[0])
    shop.mkdir(mode=0o700)
    # A local cluster replaces these addresses when it starts.
    members = [f"--member=n{node}=127.0.0.1:{node}" for node in (1, 2, 3)]
    cluster_id = (await run_replog("restore", backup, shop / "n1", *members))["cluster_id"]
    for node in ("n2", "n3"):
        await run_replog("restore", backup, shop / node, "--node", node, "--cluster", cluster_id, *members)
    return shop
