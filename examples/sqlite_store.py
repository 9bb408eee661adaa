"""A replicated SQLite file: each process applies one log to its own copy. See README.md."""

import os
import shutil
import sqlite3
import sys
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import IO

import attrs
import trio

import replog
from replog.recipes import Log, LogRecord, ResultLost

CHECKPOINT_RECORDS = 1000
LOCK_TIMEOUT_S = 60


@attrs.frozen
class Movement:
    item: str
    count: int


class Warehouse(replog.Service):
    movements = Log[Movement]()


class Stock:
    def __init__(self, db: sqlite3.Connection) -> None:
        self.db = db
        db.execute("PRAGMA journal_mode = WAL")  # other programs can read the file meanwhile
        db.execute("CREATE TABLE IF NOT EXISTS stock (item TEXT PRIMARY KEY, count INTEGER)")
        db.execute("CREATE TABLE IF NOT EXISTS progress AS SELECT NULL AS cursor")

    def apply(self, record: LogRecord[Movement]) -> str:
        item = record.value.item
        with self.db:  # one transaction has the change and the cursor, so a crash cannot apply a record twice
            self.db.execute("UPDATE progress SET cursor = ?", [record.cursor])
            (before,) = self.db.execute("SELECT count FROM stock WHERE item = ?", [item]).fetchone() or (0,)
            if not 0 <= (count := before + record.value.count) < 2**63:
                return f"refused: {before} in stock"  # an exception would stop every copy at this record
            # The columns are named, because after a rollback the table may have a further one.
            self.db.execute("REPLACE INTO stock (item, count) VALUES (?, ?)", [item, count])
        return f"{count} in stock"

    def snapshot(self, file: IO[bytes]) -> None:
        with tempfile.TemporaryDirectory() as folder:
            with closing(sqlite3.connect(f"{folder}/copy")) as checkpoint:
                self.db.backup(checkpoint)
            with Path(folder, "copy").open("rb") as copy:
                shutil.copyfileobj(copy, file)

    def restore(self, file: IO[bytes]) -> None:
        with tempfile.TemporaryDirectory() as folder:
            with Path(folder, "copy").open("wb") as copy:
                shutil.copyfileobj(file, copy)
            with closing(sqlite3.connect(f"{folder}/copy")) as checkpoint:
                checkpoint.backup(self.db)  # replaces all rows and the cursor in one transaction


@contextmanager
def opened_alone(path: str) -> Iterator[sqlite3.Connection]:
    """Wait for other runs on this file. Two runs would read the same cursor, and both apply the next records."""
    with closing(sqlite3.connect(f"{os.path.realpath(path)}.lock", timeout=LOCK_TIMEOUT_S)) as lock:
        lock.execute("BEGIN EXCLUSIVE")  # the lock ends with the process, even after kill -9
        with closing(sqlite3.connect(path)) as db:
            yield db


async def move(client: replog.Client, path: str, movement: Movement) -> str:
    with opened_alone(path) as db:
        stock = Stock(db)
        (cursor,) = db.execute("SELECT cursor FROM progress").fetchone()
        async with Warehouse.movements.replicate(client, stock, after=cursor, kind="stock") as replicated:
            try:
                result = await replicated.submit(movement)
            except ResultLost as error:
                return f"recorded as movement {error.position}"
            # This command ends at once, so it takes the checkpoints itself. A server passes trim_after instead.
            if replicated.position % CHECKPOINT_RECORDS == 0:
                try:
                    await replicated.checkpoint(trim=True)
                except (replog.ReplogError, OSError, sqlite3.Error) as error:  # the movement itself has succeeded
                    print(f"the checkpoint has failed: {error}", file=sys.stderr)
            return result


async def main(path: str, item: str, count: str) -> None:
    async with replog.connect(["127.0.0.1:7101"]) as client:
        print(await move(client, path, Movement(item, int(count))))


if __name__ == "__main__":
    path, item, count = sys.argv[1:]
    trio.run(main, path, item, count)
