"""``bench deploy``: measure what guarded replies cost while the nodes run different code."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

import trio

from bench.errors import ChildFailed
from bench.node_exits import checked_cluster
from bench.replog_system import Replog, ReplogCluster
from bench.run_options import Count, RunOptions, with_own_defaults
from bench.systems import Host

from .compare_versions import compare_with_last

_GUARD_S_MAX = 20.0


class _SameCode(Replog):
    name = "same code"


class _DifferentCode(Replog):
    """A cluster in the middle of a rolling deploy: one follower has another code fingerprint."""

    name = "different code"

    @asynccontextmanager
    async def running(self, folder: Path, hosts: Sequence[Host]) -> AsyncIterator[ReplogCluster]:
        async with checked_cluster(
            replicas=len(hosts), state_machine=self._state_machine, data_dir=folder / "replicas"
        ) as local:
            leader = await local.leader()
            follower = next(name for name in local.nodes if name != leader)
            await local.stop(follower)
            await local.start(follower, code_fingerprint="next")
            with trio.move_on_after(_GUARD_S_MAX) as waiting:
                async with local.client() as client:
                    while not (await client.upgrade_status()).is_guarded:  # noqa: ASYNC110 - another process
                        await trio.sleep(0.05)
            if waiting.cancelled_caught:
                raise ChildFailed(
                    f"cannot measure a rolling deploy: {_GUARD_S_MAX:.0f} s after {follower} restarted with different "
                    "code, the cluster had not begun to verify results with a quorum before replying"
                )
            yield ReplogCluster(
                {name: local.endpoint(name) for name in local.nodes}, lambda: local.pids, folder, self.name
            )


@with_own_defaults
def deploy(
    *,
    instances: Count = 6,
    options: RunOptions = RunOptions(rounds=36, seconds=0.4, warmup=0.5),  # noqa: B008 - frozen
) -> int:
    """Compare a cluster whose nodes run different code with one whose nodes run the same code.

    While the code differs, each reply waits until a quorum has computed the same result. Both clusters keep running and
    take turns under load in short slices: --rounds slices of --seconds for each workload.

    Example: `python -m bench deploy`

    Args:
        instances: Number of times both clusters are recreated. The rounds are divided among the instances.
    """
    return compare_with_last(
        "deploy",
        lambda machine: [_DifferentCode(machine), _SameCode(machine)],
        loads=("1", "256/16", "many"),
        instances=instances,
        options=options,
    )
