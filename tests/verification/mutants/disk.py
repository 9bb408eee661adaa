"""Mutants of the log writer and its journal, which the scenarios or the simulator must catch.

Mutants of the journal's bytes, threads and fsyncs are in ``journal``.
"""

from .mutation import Change, Mutant

JOURNALED, TURNS = "storage/log/journal/store.py", "storage/log/group_commit.py"
READING = "storage/log/journal/recovery.py"
LOG_DISK = ("tests/unit/sim/test_log_disk.py",)
"""Tests for a mutant that the simulator exposes rarely, or never because its commands are too small."""


def _mutant(name: str, path: str, old: str, new: str, tests: tuple[str, ...] = ()) -> Mutant:
    return Mutant(name, 0, (Change(path, old, new),), tests=tests)


MUTANTS = (
    _mutant(
        "a checkpoint frees a journaled write without copying it to LMDB",
        JOURNALED,
        "        self.log.commit(self._overlay.writes, self._journal.mark(is_open=is_open))\n",
        "        self.log.commit(self._overlay.writes[1:], self._journal.mark(is_open=is_open))\n",
    ),
    _mutant(
        "recovery does not replay the journal",
        JOURNALED,
        "        writes = [*decode_body(body) for body in found.bodies]\n",
        "        writes: list[LogWrite] = []\n",
    ),
    _mutant(
        "recovery returns the Paxos state from before the journal's replay",
        JOURNALED,
        "        recovered = self.log.recover() if writes or found.damage else recovered\n",
        "",
    ),
    _mutant(
        "a start with an empty journal does not store the journal's position in LMDB",
        JOURNALED,
        "        self.log.commit(writes, mark)  #",
        "        if writes or found.damage:\n            self.log.commit(writes, mark)  #",
    ),
    _mutant(
        "a node with the journal disabled does not replay an existing journal",
        JOURNALED,
        "        opened, self._opened = self._opened, None\n        found = opened.found\n",
        "        opened, self._opened = self._opened, None\n        found = opened.found\n"
        "        if not self._is_wanted:\n            return recovered\n",
    ),
    _mutant(
        "a node keeps voting after it finds its journal corrupt",
        JOURNALED,
        "        self.log.distrust_if(found.damage)\n",
        "",
    ),
    _mutant(
        "reads miss the slots that are only in the journal",
        JOURNALED,
        "            for record in self._records(overlay, from_slot, last, bytes_max):\n",
        "            for record in self.log.read(from_slot, last, slots_max=slots_max, bytes_max=bytes_max):\n",
    ),
    _mutant(
        "a snapshot's compaction point is installed without a checkpoint first",
        JOURNALED,
        '``LmdbLogStore.install_floor``."""\n        self.checkpoint()\n',
        '``LmdbLogStore.install_floor``."""\n',
        LOG_DISK,
    ),
    _mutant(
        "the log is compacted without a checkpoint first",
        JOURNALED,
        '``LmdbLogStore.compact``."""\n        self.checkpoint()\n',
        '``LmdbLogStore.compact``."""\n',
    ),
    _mutant(
        "a large group commit is written to LMDB without a checkpoint first",
        JOURNALED,
        "        self.checkpoint()\n        self.log.write(writes)\n",
        "        self.log.write(writes)\n",
        LOG_DISK,
    ),
    _mutant(
        "a clean stop closes the journal without copying its writes to LMDB",
        JOURNALED,
        "            self._checkpoint(is_open=False)\n",
        "            self.log.commit([], self._journal.mark(is_open=False))\n",
    ),
    _mutant(
        "a removed voter's full disk still stops writes",
        "paxos/replica.py",
        "        self._update_space()  # a sole voter gets no heartbeat reply that would do this\n",
        "",
        ("tests/unit/node/driver/test_disk_space.py",),
    ),
    Mutant(
        "a full disk blocks the write of a promise",
        0,
        (
            Change(JOURNALED, "Refused, ReplogError\n", "Refused, ReplogError, StorageFull\n"),
            Change(
                JOURNALED,
                "        return self._has_space(records)\n\n    def _has_space",
                "        if not self._has_space(records):\n"
                '            raise StorageFull("no room")\n'
                "        return True\n\n    def _has_space",
            ),
        ),
    ),
    _mutant(
        "a node abstains after a torn journal record",
        READING,
        "        if _Sector.OLD in self._possible_kinds(place, blocks_for(length)):\n",
        "        if False:\n",
    ),
    _mutant(
        "recovery treats a corrupt record as the end of the journal",
        READING,
        '        return f"{name} is corrupt"\n',
        '        return ""\n',
    ),
    _mutant(
        "a write that failed on a full disk is reported as durable",
        TURNS,
        "                    return False\n                self.is_waiting_for_space = False\n",
        "                self.is_waiting_for_space = False\n",
    ),
    _mutant(
        "a group commit that failed on a full disk is dropped",
        TURNS,
        "                    self.is_waiting_for_space = True\n                    return False\n",
        "                    self.is_waiting_for_space = True\n                    return True\n",
    ),
    _mutant(
        "only the first write of a group commit is reported as durable",
        TURNS,
        "            self._on_durable(work.submitted[-1].ticket)\n",
        "            self._on_durable(work.submitted[0].ticket)\n",
    ),
    _mutant(
        "a write is reported as durable before it is written",
        TURNS,
        "            case Group() | InstallFloor() | Abstention():\n                try:\n",
        "            case Group() | InstallFloor() | Abstention():\n"
        "                self._report_durable(work)\n                try:\n",
    ),
    _mutant(
        "a write to a lost journal is acknowledged",
        JOURNALED,
        "        self.check_journal()\n",
        "",
        ("tests/unit/sim/test_lost_journal.py",),
    ),
    _mutant(
        "a lost journal is checkpointed but stays open",
        JOURNALED,
        "        self.finish()\n",
        "        self.checkpoint()\n",
        ("tests/unit/sim/test_lost_journal.py",),
    ),
)
