"""Has the real tools write a table with the columns ``id`` and ``ItemValue``."""

import json
import os
import shutil
import sqlite3
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from datetime import timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any
from uuid import UUID

import pandas

from tests.repository.imports import ROOT

from .columns import Column


def _run(tree: Path, program: str, *arguments: object, **options: Any) -> bytes:
    """Run a program from a tree of unpacked packages, and return its output."""
    (path,) = (*tree.glob(f"lib/postgresql/*/bin/{program}"),) or (tree / "bin" / program,)
    variables = {"LD_LIBRARY_PATH": os.pathsep.join(map(str, tree.glob("lib/*-linux-*"))), "PGCLIENTENCODING": "UTF8"}
    return subprocess.check_output([path, *map(str, arguments)], env=variables, cwd=tree, timeout=300, **options)


class PostgreSql:
    def __init__(self, folder: Path) -> None:
        self._folder = folder

    @classmethod
    @contextmanager
    def running(cls) -> Iterator[PostgreSql]:
        """Run a server on a Unix socket. It refuses to run as root, and ``nobody`` may not reach the checkout."""
        with tempfile.TemporaryDirectory() as name:
            tree = shutil.copytree(ROOT / ".venv/postgresql/usr", Path(name, "usr"), symlinks=True)
            if user := "nobody" if os.geteuid() == 0 else None:
                shutil.chown(name, user)
            data = ("-D", f"{name}/data")
            _run(tree, "initdb", *data, "--no-sync", "-Atrust", "-EUTF8", "-Upostgres", user=user)
            _run(tree, "pg_ctl", *data, "-l", f"{name}/log", "-o", f"-F -h '' -k {name}", "start", user=user)
            try:
                yield cls(Path(name))
            finally:
                _run(tree, "pg_ctl", *data, "-m", "immediate", "stop", user=user)

    def write(self, column: Column, values: list[Any], query: str, *flags: str) -> bytes:
        def as_json(value: Any) -> Any:
            if isinstance(value, timedelta):
                return f"{value.days} days {value.seconds} seconds {value.microseconds} microseconds"
            return f"\\x{value.hex()}" if type(value) is bytes else sorted(value) if type(value) is set else str(value)

        rows = json.dumps([{"id": at, "ItemValue": value} for at, value in enumerate(values)], default=as_json)
        table = f'json_to_recordset($${rows}$$) AS t(id int, "ItemValue" {column.postgresql_type})'
        return _run(self._folder / "usr", "psql", "-XqUpostgres", "-h", self._folder, *flags, "-c", query.format(table))


def write_with_sqlite(column: Column, values: list[Any], selected: str, *flags: str) -> bytes:
    def stored(value: Any) -> Any:
        if isinstance(value, (list, set, dict)):
            return json.dumps(value, default=sorted)
        if isinstance(value, UUID):
            return value.hex
        return value if value is None or isinstance(value, (int, float, bytes)) else str(value)

    with tempfile.NamedTemporaryFile() as file, closing(sqlite3.connect(file.name, isolation_level=None)) as database:
        database.execute("PRAGMA synchronous = OFF")
        database.execute(f"CREATE TABLE t(id, v {'NUMERIC' if column.hint is Decimal else ''})")
        database.executemany("INSERT INTO t VALUES (?, ?)", enumerate(map(stored, values)))
        query = f"SELECT id, {selected} AS ItemValue FROM t"
        return _run(ROOT / ".venv/sqlite3/usr", "sqlite3", "-init", os.devnull, "-header", *flags, file.name, query)


def write_with_pandas(
    _column: Column, values: list[Any], method: str, dtype: str | None = None, **options: Any
) -> bytes:
    if method == "to_json":  # it raises for bytes that are not UTF-8, and for a UUID
        values = [f"0x{one.hex()}" if type(one) is bytes else str(one) if type(one) is UUID else one for one in values]
    frame = pandas.DataFrame({"id": range(len(values)), "ItemValue": pandas.Series(values, dtype=dtype)})
    return getattr(frame, method)(**options).encode()
