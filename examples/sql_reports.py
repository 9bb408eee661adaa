"""An exact SQL copy of two typed tables. No report ever sees half a command. See README.md."""

import sqlite3
import sys
from contextlib import closing

import replog
import replog.blocking

SCHEMA = """
CREATE TABLE IF NOT EXISTS orders (number INTEGER PRIMARY KEY, customer TEXT);
CREATE TABLE IF NOT EXISTS lines (number INTEGER, item TEXT, cents INTEGER, PRIMARY KEY (number, item));
CREATE TABLE IF NOT EXISTS progress AS SELECT NULL AS cursor;
"""
REPORT = "SELECT customer, sum(cents) FROM orders LEFT JOIN lines USING (number) GROUP BY customer ORDER BY customer"


class Sales(replog.Service):
    orders = replog.Table[int, str]()
    lines = replog.Table[tuple[int, str], int]()

    @replog.command
    def place(self, number: int, customer: str, cents: dict[str, int]) -> None:
        self.remove(number)
        self.orders[number] = customer
        for item, price in cents.items():
            self.lines[number, item] = price

    @replog.command
    def remove(self, number: int) -> None:
        self.orders.pop(number, None)
        for key, _ in self.lines.scan(prefix=(number,)):
            del self.lines[key]

    @replog.query
    def ping(self) -> None:
        """Do nothing. The slot of this query covers every acknowledged command."""


def report(client: replog.blocking.Client, path: str) -> list[tuple[str, int]]:
    """Bring the copy up to date, and return each customer's total."""
    with closing(sqlite3.connect(path)) as db:
        db.executescript(SCHEMA)
        (cursor,) = db.execute("SELECT cursor FROM progress").fetchone()
        _, slot = client.call_with_slot(Sales.ping)
        with client.watch([Sales.orders, Sales.lines], after=cursor) as watch:
            for batch in watch.until(slot):  # to keep the copy current, iterate over the watch itself
                if batch.reset:
                    db.execute("DELETE FROM orders")
                    db.execute("DELETE FROM lines")
                for change in batch.changes:
                    match change.table, change.is_deleted:
                        case "orders", False:
                            db.execute("REPLACE INTO orders VALUES (?, ?)", [change.key, change.value])
                        case "orders", True:
                            db.execute("DELETE FROM orders WHERE number = ?", [change.key])
                        case "lines", False:
                            db.execute("REPLACE INTO lines VALUES (?, ?, ?)", [*change.key, change.value])
                        case "lines", True:
                            db.execute("DELETE FROM lines WHERE number = ? AND item = ?", change.key)
                if batch.is_complete:
                    db.execute("UPDATE progress SET cursor = ?", [batch.cursor])
                    db.commit()
        return db.execute(REPORT).fetchall()


if __name__ == "__main__":
    with replog.blocking.connect(["127.0.0.1:7101"]) as connected:
        print(report(connected, sys.argv[1]))
