"""A simulated operator who sets and deletes rows and cancels and retries timers, through the client protocol.

Arbitrary repairs break most invariants between rows. So only a service that sets the class attribute
``_replog_survives_repairs`` gets this client.
"""

from typing import Final

import msgspec

from replog.apply.deploys.versions import LOGGED_REPAIRS, read_versions
from replog.apply.execution.state_access import scan_range
from replog.apply.repairs import Repair, RowRepair, TimerRepair, TimerRetry, etag_of, timer_etag
from replog.apply.submission_format import Repairs
from replog.apply.timers.timer_table import TimerTable
from replog.service.service import Service
from replog.storage.state.interface import StateStore

from .client import SimulatedClient

REPAIRER: Final = 11
"""The client's number, which no other client has."""
_DELETE_RATE: Final = 0.3
_TIMERS_SEEN: Final = 3


class Repairer(SimulatedClient):
    """Plans each repair on the state of a random node. That state may lag, so many repairs are out of date."""

    _kind = Repairs
    _planned: list[Repair]

    def ask_commands(self) -> None:
        stores = [host.store for host in self._hosts.values() if host.is_up]
        stores = [store for store in stores if read_versions(store).cluster >= LOGGED_REPAIRS]
        self._planned = self._possible_repairs(self._random.choice(stores)) if stores else []
        if self._planned:
            super().ask_commands()

    def _command(self) -> bytes:
        repair = msgspec.structs.replace(self._random.choice(self._planned), reason=f"repair {self._command_number}")
        self.count[repair.name.replace(" ", "_")] += 1
        return msgspec.msgpack.encode(repair)

    def _possible_repairs(self, store: StateStore) -> list[Repair]:
        """Return repairs that cancel or retry a timer, delete a row, or give a row the value of one in its table."""
        machine = self._workload.machine()
        version = read_versions(store).machine
        assert isinstance(machine, Service), machine
        timers = TimerTable(store)
        repairs: list[Repair] = [TimerRepair(timer.name, timer_etag(timer)) for timer in timers.scan(b"", _TIMERS_SEEN)]
        repairs += [TimerRetry(timer.name, timer_etag(timer)) for timer in timers.parked()]
        for name, table in machine._replog_layout.at(version).tables.items():
            rows = list(store.scan(*scan_range(table.watch_prefix, None, None)))
            for key, old in rows:
                new = None if self._random.random() < _DELETE_RATE else self._random.choice(rows)[1]
                repairs.append(RowRepair(name, key, new, etag_of(old), version))
        return repairs
