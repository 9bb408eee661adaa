"""Mutants of the journal, which the storage tests must catch.

Most are visible in the files' contents. Only a power cut reveals an omitted fsync.
"""

from .mutation import Change, Mutant

TESTS = (
    "tests/unit/storage/log/test_journal_opening.py",
    "tests/unit/storage/log/test_journal_store.py",
    "tests/unit/storage/log/test_journal_model.py",
    "tests/unit/storage/log/test_journal_reading.py",
    "tests/unit/storage/log/test_journal_zeros.py",
    "tests/unit/storage/test_old_formats.py",
    "tests/unit/storage/log/test_contract.py",
    "tests/unit/storage/log/test_writer.py",
    "tests/unit/storage/log/test_journal_read_only.py",
    "tests/system/power_cut/test_journal.py",
)
POWER_CUTS = TESTS[-1:]
ZEROS = ("tests/unit/storage/log/test_journal_zeros.py",)
LAYOUT, READING, FILE = (
    "storage/log/journal/format.py",
    "storage/log/journal/recovery.py",
    "storage/log/journal/file.py",
)
JOURNALED, OPENING = "storage/log/journal/store.py", "storage/log/journal/recovery.py"


def _mutant(name: str, path: str, old: str, new: str, tests: tuple[str, ...] = TESTS) -> Mutant:
    return Mutant(name, 0, (Change(path, old, new),), tests=tests)


MUTANTS = (
    _mutant("the checksums of sector stamps are not checked", READING, "if crc != ring.stamp_crc(found):", "if False:"),
    _mutant(
        "a record's sequence number is reused after recovery",
        READING,
        "used_through = max(self._sequence, self._highest)",
        "used_through = self._sequence - 1",
    ),
    _mutant(
        "a start appends to the journal before LMDB records the journal's position",
        JOURNALED,
        "        self.log.commit(writes, mark)  #",
        "        if writes or found.damage:\n            self.log.commit(writes, mark)  #",
    ),
    _mutant(
        "LMDB commits are not fsynced",
        "storage/lmdb/environment.py",
        "        sync=True,\n",
        "        sync=False,\n",
        POWER_CUTS,
    ),
    _mutant(
        "journal writes are not fsynced",
        FILE,
        "os.O_WRONLY | os.O_DSYNC | os.O_CLOEXEC",
        "os.O_WRONLY | os.O_CLOEXEC",
        POWER_CUTS,
    ),
    _mutant("the journal is not fsynced before it is read at startup", OPENING, "    file.settle()\n", "", POWER_CUTS),
    _mutant(
        "journal blocks are freed before their records are checkpointed",
        FILE,
        "        self.pending_bytes += len(data)\n",
        "        self._blocks_taken = 0\n",
    ),
    _mutant(
        "a direct write to LMDB marks journaled writes as checkpointed without copying them",
        JOURNALED,
        "        self.checkpoint()\n        self.log.write(writes)\n",
        "        assert self._journal is not None\n        self.log.commit(writes, self._journal.mark(is_open=True))\n",
    ),
    _mutant(
        "a record body's checksum is not checked",
        READING,
        "if self._ring.body_crc(self._sequence, body) != crc:",
        "if False:",
    ),
    _mutant(
        "a record header's checksum is not checked",
        READING,
        "if crc != head_crc(self._sequence, length, body_crc) or",
        "if",
    ),
    _mutant(
        "an inline write runs during a checkpoint",
        "storage/log/writer.py",
        "        if not self._write_lock.acquire(blocking=False):\n"
        "            return False  # a journal checkpoint is under way\n",
        "        self._write_lock.acquire(blocking=False)\n",
    ),
    _mutant(
        "a promise is not journaled",
        LAYOUT,
        "    return _encode(writes)\n",
        "    return _encode([msgspec.structs.replace(write, promise=None) for write in writes])\n",
    ),
    _mutant(
        "records at or below the compaction point are written back to LMDB",
        "storage/log/write_batch.py",
        "    return MergedWrites(_newest_above(floor, writes),",
        "    return MergedWrites(_newest_above(BEFORE_LOG, writes),",
    ),
    _mutant(
        "journaled records at or below the compaction point are visible to readers",
        "storage/log/journal/store.py",
        " for record in write.slots if record.slot > self._floor}",
        " for record in write.slots}",
    ),
    _mutant(
        "a checkpoint hides journaled writes from readers before LMDB has them",
        JOURNALED,
        "        self.log.commit(self._overlay.writes, self._journal.mark(is_open=is_open))\n",
        "        writes = self._overlay.writes\n        self._begin_overlay()\n"
        "        self.log.commit(writes, self._journal.mark(is_open=is_open))\n",
    ),
    _mutant(
        "a read looks in LMDB before it looks at the journaled writes",
        JOURNALED,
        "            record = overlay.records.get(first)\n",
        "            stored = self.log.read(first, first, slots_max=1, bytes_max=bytes_max)\n"
        "            record = self._overlay.records.get(first) or (stored[0] if stored else None)\n"
        "            if record is None:\n                return\n",
    ),
    _mutant(
        "no space is reserved in LMDB for journaled writes",
        JOURNALED,
        "        return self.log.reserve(records, append_above=append_above)\n",
        "        return records is not None and append_above >= 0\n",
    ),
    _mutant(
        "the log's format version is not upgraded",
        "storage/log/environment.py",
        "        if has_older_format(stored):\n",
        "        if False:\n",
    ),
    _mutant(
        "the identity file's format version is not upgraded",
        "storage/datadir/layout.py",
        "        if has_older_format((path / IDENTITY_FILE).read_bytes()):\n",
        "        if False:\n",
    ),
    _mutant(
        "records are not padded to blocks",
        LAYOUT,
        "_ZEROS[: -len(payload) % BLOCK_PAYLOAD_BYTES]",
        "_ZEROS[: -len(payload) % SECTOR_PAYLOAD_BYTES]",
    ),
    _mutant(
        "a later record is not taken as evidence that an earlier one is corrupt",
        READING,
        "if self._highest > self._sequence:",
        "if False:",
    ),
    _mutant(
        "a corrupt record header is treated as the end of the journal",
        READING,
        '            return f"the head of {name} is corrupt"\n',
        '            return ""\n',
    ),
    _mutant(
        "a corrupt record body is treated as the end of the journal",
        READING,
        '        return f"{name} is corrupt"\n',
        '        return ""\n',
    ),
    _mutant(
        "a torn record is treated as corruption",
        READING,
        "        if _Sector.OLD in self._possible_kinds(place, blocks_for(length)):\n",
        "        if False:\n",
    ),
    _mutant(
        "a record whose padding is torn is treated as complete",
        READING,
        "        if _Sector.OLD in self._kinds(place, blocks):\n",
        "        if False:\n",
    ),
    _mutant(
        "zeros are always taken for a torn write",
        READING,
        " and sector // SECTORS_A_BLOCK >= self._stamped_blocks",
        "",
        ZEROS,
    ),
    _mutant(
        "zeros are corruption in a journal of an earlier release",
        READING,
        "    if ring.is_stamped:\n",
        "    if True:\n",
        ZEROS,
    ),
    _mutant(
        "zeros in a record's padding lose the record",
        READING,
        "if _Sector.OLD in self._kinds(place, blocks):",
        "if {_Sector.OLD, _Sector.ZEROS} & set(self._kinds(place, blocks)):",
        ZEROS,
    ),
    _mutant(
        "a record with zeros in its padding becomes the anchor",
        READING,
        "if _Sector.ZEROS in self._kinds(place, blocks):",
        "if False:",
        ZEROS,
    ),
    _mutant(
        "zeros in an unused first sector are corruption",
        READING,
        " or (first is _Sector.ZEROS and _Sector.OLD in others)",
        "",
        ZEROS,
    ),
    _mutant(
        "the rest of a torn record proves that the zeros before it are corrupt",
        READING,
        " + 1 - ring.record_blocks_max",
        " + 2 - ring.record_blocks_max",
        ZEROS,
    ),
    _mutant(
        "a blank stamp proves that the zeros before it are corrupt",
        READING,
        "if sequence and crc ==",
        "if crc ==",
        ZEROS,
    ),
    _mutant("unused journal sectors are not stamped", FILE, "        stamp_unused_sectors(self.path)\n", "", ZEROS),
    _mutant(
        "the journal is marked as stamped before the stamps are durable", FILE, "fsync(descriptor, path)  #", "#", ZEROS
    ),
    _mutant(
        "journal corruption does not mark the log as untrusted",
        JOURNALED,
        "        self.log.distrust_if(found.damage)\n",
        "",
    ),
    _mutant(
        "an older copy of the journal is accepted",
        OPENING,
        "    match check_anchor(ring, data, mark):\n",
        "    match Anchor.SOUND:\n",
    ),
    _mutant(
        "a lost journal is silently replaced with an empty one",
        OPENING,
        "        if not mark.is_open:\n",
        "        if True:\n",
    ),
    _mutant("a short write counts as a success", FILE, "    if written != len(data):\n", "    if written == 0:\n"),
    _mutant(
        "a failed journal write does not block later writes",
        JOURNALED,
        "            raise self.log.failure.of(journal.path, error) from error\n        if not",
        "            from replog.errors import StorageError\n"
        "            raise StorageError(str(error)) from error\n        if not",
    ),
    _mutant(
        "a clean stop leaves the journal open",
        JOURNALED,
        "            self._checkpoint(is_open=False)\n",
        "            self._checkpoint(is_open=True)\n",
    ),
    _mutant(
        "compaction drops journaled writes that are not yet checkpointed",
        JOURNALED,
        'compact``."""\n        self.checkpoint()\n        compacted_through',
        'compact``."""\n        compacted_through',
    ),
    _mutant(
        "a single write is checkpointed at once",
        JOURNALED,
        "            self.checkpoint_at_s = self._clock() + self._age_s * journal.spread\n",
        "            self.checkpoint_at_s = self._clock()\n",
    ),
    _mutant(
        "a read-only open reports corruption without checking for a concurrent writer",
        "storage/log/read_only.py",
        "        self._is_sure = not (self.journal.damage or self.journal.refusal) or (\n",
        "        self._is_sure = True or (\n",
    ),
)
