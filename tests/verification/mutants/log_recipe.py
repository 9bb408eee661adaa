"""Mutants of ``Log``, its checkpoints and the code that applies it to a store."""

from __future__ import annotations

from .mutation import Change, Mutant

APPLIER = "recipes/clients/store_applier.py"
TESTS = ("tests/unit/recipes/test_log.py",)


def _mutant(name: str, path: str, old: str, new: str) -> Mutant:
    return Mutant(name, 0, (Change(path, old, new),), tests=TESTS)


MUTANTS = (
    _mutant("a record's cursor omits its history", "recipes/record.py", "-{history:x}-", "-0-"),
    _mutant(
        "a downloaded checkpoint is not verified",
        "recipes/clients/checkpoint_transfer.py",
        "if await _measure(file) != (checkpoint.size, checkpoint.checksum):",
        "if not await _measure(file):",
    ),
    _mutant(
        "a store applies records during its snapshot",
        APPLIER,
        "async with self._store_lock:\n                    if not file.closed:",
        "if True:\n                    if not file.closed:",
    ),
    _mutant(
        "an older checkpoint replaces a newer one",
        "recipes/parts/checkpoints.py",
        "(current.position, current.id) > (header.position, header.id)",
        "False",
    ),
    _mutant(
        "an earlier upload replaces a later one at the same position",
        "recipes/parts/checkpoints.py",
        "(current.position, current.id) > (header.position, header.id)",
        "current.position > header.position",
    ),
    _mutant(
        "an upload expires although its chunks keep arriving",
        "recipes/parts/checkpoints.py",
        "        )\n        self.after(UPLOAD_IDLE_MAX, self.discard, upload)\n",
        "        )\n",
    ),
    _mutant("a store's restore may return a new store", "recipes/record_store.py", "result is not store", "False"),
    _mutant("a snapshot's file has a number as its name", "recipes/record_store.py", "del lent.raw.name", "pass"),
    _mutant("a record wakes every pending submit", APPLIER, "if position <= reached", "if True"),
)
