"""Bugs in the compaction that replaces a store's file with a dense copy."""

from .mutation import Change, Mutant

POWER_CUT_TESTS = ("tests/system/power_cut/test_compaction.py",)
STORE_TESTS = ("tests/unit/storage/test_compaction.py",)
_COPIED_ROWS = "if (tree, key) < (self._tree, self._next_key)}"


def _mutant(name: str, path: str, old: str, new: str, tests: tuple[str, ...]) -> Mutant:
    return Mutant(name, 0, (Change(path, old, new),), tests=tests)


MUTANTS = (
    Mutant(
        "log compaction does not fsync the directory after the rename",
        0,
        (
            Change(
                "storage/log/lmdb_store.py",
                "replace_data_file(copy_path, data_path)\n                fsync_directory(self.path)\n",
                "replace_data_file(copy_path, data_path)\n",
            ),
            # Opening the new file fsyncs the directory again, so the first change alone is harmless.
            Change("storage/lmdb/startup_fsync.py", "        fsync_directory(path.parent)\n", ""),
        ),
        tests=POWER_CUT_TESTS,
    ),
    _mutant(
        "state compaction does not fsync the directory after the rename",
        "storage/state/environment.py",
        "replace_data_file(data_path, self.data_path)\n            fsync_directory(self.path)\n",
        "replace_data_file(data_path, self.data_path)\n",
        POWER_CUT_TESTS,
    ),
    _mutant(
        "a flush during state compaction misses the trees that are already copied",
        "storage/state/compaction.py",
        _COPIED_ROWS,
        "if self.is_copied or (tree == self._tree and key < self._next_key)}",
        STORE_TESTS,
    ),
    _mutant(
        "a flush during state compaction misses the tree that is being copied",
        "storage/state/compaction.py",
        _COPIED_ROWS,
        "if tree < self._tree}",
        STORE_TESTS,
    ),
)
