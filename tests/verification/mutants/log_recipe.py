"""Mutants of ``Log``, its checkpoints and the code that applies it to a store."""

from .mutation import Change, Mutant

APPLIER = "recipes/clients/store_applier.py"
TESTS = ("tests/unit/recipes/test_log.py",)
FETCHER = "recipes/clients/record_fetcher.py"
FETCHER_TESTS = ("tests/unit/recipes/test_record_fetcher.py",)
STORE_TESTS = ("tests/unit/recipes/test_stores.py",)


def _mutant(name: str, path: str, old: str, new: str, tests: tuple[str, ...] = TESTS) -> Mutant:
    return Mutant(name, 0, (Change(path, old, new),), tests=tests)


MUTANTS = (
    _mutant(
        "a reader takes a page that does not follow its last record",
        FETCHER,
        "position != self._position or ",
        "",
        FETCHER_TESTS,
    ),
    _mutant("a reader ignores that its watch has started over", FETCHER, "batch.reset or ", "", FETCHER_TESTS),
    _mutant(
        "a reader stays with a replica that applies nothing",
        "embedding/local_rows.py",
        "driver.now_s < self._overdue_at_s and ",
        "",
        FETCHER_TESTS,
    ),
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
    _mutant(
        "a store that loses a field just before its snapshot uploads it",
        APPLIER,
        "self._check_whole(self.health.loss)\n                        await write_snapshot",
        "await write_snapshot",
        STORE_TESTS,
    ),
    _mutant(
        "a store with a kind retries after its own OSError",
        APPLIER,
        'self._fail(error, "restore the checkpoint", checkpoint.position)',
        "pass",
        STORE_TESTS,
    ),
    _mutant(
        "a store waits at a checkpoint from before its migration",
        "recipes/checkpoint.py",
        "if writer.row_version < self.row_version:",
        "if False:",
        STORE_TESTS,
    ),
    _mutant(
        "a slow upload loses its hold",
        "recipes/clients/checkpoint_scheduler.py",
        "tasks.start_soon(hold.keep, CHECKPOINT_S_MAX)",
        "pass",
        STORE_TESTS,
    ),
    _mutant(
        "check_store gives both stores the same value object",
        "recipes/store_check.py",
        "call_here(second.apply, same)",
        "call_here(second.apply, record)",
        ("tests/unit/recipes/test_store_check.py",),
    ),
)
