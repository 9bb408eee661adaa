"""Keeps the checked rows of an import in a temporary SQLite database, so that memory does not grow with the file.

The database also sorts the rows, to find the keys and unique values that occur twice.
"""

import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from typing import NamedTuple

from replog.errors import ConfigError
from replog.service.tools.queries.import_check import CheckedRow


class PendingRow(NamedTuple):
    """A row to write, with the line on which its record starts. See ``CheckedRow``."""

    line: int
    key: bytes
    row: bytes
    etag: str
    cost_s: float


class ImportSpool:
    """The rows of one file. One thread at a time may use it."""

    def __init__(self, database: sqlite3.Connection) -> None:
        self._database = database
        database.executescript(
            """
            PRAGMA temp_store = FILE;
            PRAGMA journal_mode = OFF;
            CREATE TABLE rows (line INTEGER PRIMARY KEY, key BLOB, row BLOB, etag TEXT, cost_s REAL);
            CREATE TABLE claims (line INTEGER, name TEXT, position BLOB, holder BLOB, holder_text TEXT);
            CREATE TABLE padded (line INTEGER, key BLOB, text TEXT);
            """
        )

    def add(self, rows: Sequence[tuple[int, CheckedRow]]) -> None:
        """Store rows with their lines. One whose ``row`` is None is not to be written."""
        values = ((line, one.key, one.row, one.etag, one.cost_s) for line, one in rows)
        self._database.executemany("INSERT INTO rows VALUES (?, ?, ?, ?, ?)", values)
        claims = ((line, c.index, c.position, c.holder, c.holder_text) for line, one in rows for c in one.claims)
        self._database.executemany("INSERT INTO claims VALUES (?, ?, ?, ?, ?)", claims)
        padded = ((line, *one.padded) for line, one in rows if one.padded)
        self._database.executemany("INSERT INTO padded VALUES (?, ?, ?)", padded)

    def lost_zeros(self) -> Iterator[tuple[int, str]]:
        """Yield each line whose key the table has with leading zeros, with that key.

        A file that has both keys has kept its zeros. The table has only the first of them if an import was interrupted.
        """
        return self._database.execute("SELECT line, text FROM padded WHERE key NOT IN (SELECT key FROM rows)")

    def repeated_keys(self) -> Iterator[tuple[int, int]]:
        """Yield each line whose key an earlier line has, with the first such line."""
        return self._database.execute(
            "SELECT line, first_line FROM rows JOIN "
            "(SELECT key, min(line) AS first_line FROM rows GROUP BY key HAVING count(*) > 1) USING (key) "
            "WHERE line > first_line"
        )

    def repeated_claims(self) -> Iterator[tuple[int, int, str]]:
        """Yield each line whose value in a unique index an earlier line has, with the first such line and the index."""
        return self._database.execute(
            "SELECT line, first_line, name FROM claims JOIN "
            "(SELECT position, min(line) AS first_line FROM claims GROUP BY position HAVING count(*) > 1) "
            "USING (position) WHERE line > first_line"
        )

    def blocked_claims(self) -> Iterator[tuple[int, str, str, int | None]]:
        """Yield each line whose value in a unique index a stored row will still have when the line is written.

        With it come the index, the key of that row, and the later line that overwrites that row, if there is one.
        """
        if self._database.execute("SELECT 1 FROM claims WHERE holder IS NOT NULL").fetchone() is None:
            return iter(())
        self._database.execute("CREATE INDEX by_key ON rows (key)")
        return self._database.execute(
            "SELECT claims.line, name, holder_text, rows.line FROM claims "
            "LEFT JOIN rows ON key = holder AND row IS NOT NULL "
            "WHERE holder IS NOT NULL AND (rows.line IS NULL OR rows.line > claims.line)"
        )

    def pending(self) -> Iterator[PendingRow]:
        """Yield the rows to write, in the order of the file."""
        return map(PendingRow._make, self._database.execute("SELECT * FROM rows WHERE row IS NOT NULL ORDER BY line"))


@contextmanager
def open_spool() -> Iterator[ImportSpool]:
    """Create an empty spool. SQLite deletes its files even if the process is killed."""
    try:
        with closing(sqlite3.connect("", check_same_thread=False)) as database:
            yield ImportSpool(database)
    except sqlite3.OperationalError as error:
        raise ConfigError(f"cannot use a temporary file ({error}); set TMPDIR to a directory with space.") from None
