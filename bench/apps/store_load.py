"""The load generator of ``bench log`` that embeds the node n3, and submits records to its own store.

``--endpoints`` is the node's configuration file.
"""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Any, NamedTuple

import replog
from bench.errors import WrongResult
from bench.load.log_service import Events, PositionStore
from bench.load.plan import LoadPlan
from bench.load.slices import read_command_line

from .generator import serve_workload
from .log_workloads import record_value
from .workloads import Workload


class _Host(NamedTuple):
    replica: replog.EmbeddedReplica
    replicated: Any
    after: int


class _Submits(Workload[_Host]):
    def __init__(self, plan: LoadPlan) -> None:
        super().__init__(plan)
        self._value = record_value(plan)
        self._must_lead = plan.work == "leader_submit"
        self._positions: list[int] = []

    async def run_slice(self, plan: LoadPlan) -> int:
        while not self._has_its_role():
            await self._backends[0].replica.transfer_leadership("n3" if self._must_lead else "n1")
            await asyncio.sleep(0.3)
        operations = await super().run_slice(plan)
        if not self._has_its_role():
            raise WrongResult("the leader changed during a slice")
        return operations

    def _has_its_role(self) -> bool:
        return (self._backends[0].replica.status().leader == "n3") == self._must_lead

    async def _operate(self, backend: _Host, caller: int) -> None:
        self._positions.append(await backend.replicated.submit(self._value))

    async def verify(self) -> None:
        replica, _, after = self._backends[0]
        returned = sorted(self._positions)
        last_position = await replica.call(Events.events.last_position)
        if returned != list(range(after + 1, last_position + 1)):
            raise WrongResult("the submits did not return each new position of the log once")


@asynccontextmanager
async def _embed(configs: Sequence[str]) -> AsyncIterator[_Host]:
    async with replog.open_replica(configs[0], Events()) as replica:
        after = await replica.call(Events.events.append, b"")
        async with Events.events.replicate(replica, PositionStore(), after=after) as replicated:
            yield _Host(replica, replicated, after)


def _main() -> None:
    configs, plan, _ = read_command_line(__doc__)
    asyncio.run(serve_workload(_Submits(plan), plan, configs, _embed))


if __name__ == "__main__":
    _main()
