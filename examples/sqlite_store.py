"""A replicated SQLite file: each process applies one log to its own copy. See README.md."""

import sqlite3
import sys
from contextlib import closing
from typing import IO

import attrs
import trio

import replog
from replog.recipes import Log, LogRecord

CHECKPOINT_RECORDS = 1000


@attrs.frozen
class Movement:
    item: str
    count: int


class Warehouse(replog.Service):
    movements = Log[Movement]()


class Stock:
    def __init__(self, db: sqlite3.Connection) -> None:
        self.db = db
        db.execute("CREATE TABLE IF NOT EXISTS stock (item TEXT PRIMARY KEY, count INTEGER)")
        db.execute("CREATE TABLE IF NOT EXISTS progress AS SELECT NULL AS cursor")

    def apply(self, record: LogRecord[Movement]) -> str:
        item = record.value.item
        with self.db:  # one transaction has the change and the cursor, so a crash cannot apply a record twice
            self.db.execute("UPDATE progress SET cursor = ?", [record.cursor])
            (before,) = self.db.execute("SELECT count FROM stock WHERE item = ?", [item]).fetchone() or (0,)
            if not 0 <= (count := before + record.value.count) < 2**63:
                return f"refused: {before} in stock"  # an exception would stop every copy at this record
            self.db.execute("REPLACE INTO stock VALUES (?, ?)", [item, count])
        return f"{count} in stock"

    def snapshot(self, file: IO[bytes]) -> None:
        file.write(self.db.serialize())  # for a large database, use VACUUM INTO and copy that file

    def restore(self, file: IO[bytes]) -> None:
        with closing(sqlite3.connect(":memory:")) as checkpoint:
            checkpoint.deserialize(file.read())
            checkpoint.backup(self.db)  # replaces all rows and the cursor in one transaction


async def move(client: replog.Client, path: str, movement: Movement) -> str:
    with closing(sqlite3.connect(path)) as db:
        stock = Stock(db)
        (cursor,) = db.execute("SELECT cursor FROM progress").fetchone()
        async with Warehouse.movements.replicate(client, stock, after=cursor) as replicated:
            result: str = await replicated.submit(movement)
            if replicated.position % CHECKPOINT_RECORDS == 0:
                await replicated.checkpoint(trim=True)
            return result


async def main(path: str, item: str, count: str) -> None:
    async with replog.connect(["127.0.0.1:7101"]) as client:
        print(await move(client, path, Movement(item, int(count))))


if __name__ == "__main__":
    path, item, count = sys.argv[1:]
    trio.run(main, path, item, count)
