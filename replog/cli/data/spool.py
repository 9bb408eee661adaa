"""A sequence that is kept in a temporary file, so that a command's memory does not grow with it."""

import pickle
import tempfile
from collections.abc import Iterable, Iterator


class Spool[T]:
    """Add all items first, and then iterate. The file has no name, so it goes with ``close`` or with the process."""

    def __init__(self) -> None:
        self._file = tempfile.TemporaryFile()  # noqa: SIM115
        self._count = 0

    def extend(self, items: Iterable[T]) -> None:
        for item in items:
            pickle.dump(item, self._file)
            self._count += 1

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[T]:
        self._file.seek(0)
        for _ in range(self._count):
            yield pickle.load(self._file)

    def close(self) -> None:
        self._file.close()
