"""A service that keeps a copy of its log in a table, so that the simulator can check trims and checkpoints.

python -m tests.simulator --state-machine tests.unit.recipes.audited_log:AuditedLog --seeds 0:200
"""

from datetime import timedelta
from typing import Literal

from crc32c import crc32c

import replog
from replog.apply.deploys.versions import CHECKPOINT_KINDS
from replog.recipes import Log
from replog.recipes.checkpoint import Writer
from replog.service.context import has_cluster_version

AGE = timedelta(milliseconds=300)


class AuditedLog(replog.Service):
    _log = Log[int]()
    copy = replog.Table[int, int]()
    uploads = replog.Table[bool, int]()
    first_kind = replog.Table[None, str]()

    @replog.command
    def append(self, value: int, others: list[int]) -> int:
        for one in (value, *others):
            self.copy[len(self.copy) + 1] = one
        self._log.append(value)
        return self._log.extend(others)

    @replog.command
    def begin(self, process: bool, kind: Literal["", "a", "b"]) -> None:
        writer = {}
        if kind and has_cluster_version(CHECKPOINT_KINDS):
            writer = {"writer": Writer(kind)}
            self._log._replog_trim_covered(kind, AGE)
            if not self._log._replog_claim_checkpoint(kind, self._log._replog_retention_of(kind).checkpoint, AGE, AGE):
                return
        self.uploads[process] = self._log._begin_upload(len(self.copy), **writer)

    @replog.command
    def finish(self, process: bool, is_trimming: bool) -> None:
        if header := self._log._checkpoints._headers.get(self.uploads.pop(process, 0)):
            self._log._checkpoints.add_chunk(header.id, data := self._snapshot(header.position))
            self._log._finish_upload(header.id, len(data), crc32c(data), header.position * is_trimming)
            if kind := self._log._checkpoints.current().kind:
                self.first_kind.setdefault(None, kind)

    def _snapshot(self, position: int) -> bytes:
        return b"%d" % sum(value for _, value in self.copy.scan(stop=position + 1))

    @replog.query
    def total(self) -> int:
        """Compute what a new store would."""
        current = self._log._checkpoints.current()
        restored = int(self._log._checkpoints.chunk(current.id, 0)) if current else 0
        return restored + sum(record.value for record in self._log.read(current.cursor if current else 0, 2000))

    @replog.invariant
    def a_new_store_gets_every_value(self) -> bool:
        return (self.total(), self._log.last_position()) == (sum(self.copy.values()), len(self.copy))

    @replog.invariant
    def the_checkpoint_keeps_its_kind(self) -> bool:
        return not self.first_kind or self._log._checkpoints.current().kind == self.first_kind[None]
