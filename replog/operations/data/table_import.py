"""Imports rows into a service's table in two passes, for ``replog table import``.

``check`` has the leader convert each record to a stored row (``import_check``), and keeps the rows in a spool.
``write`` submits them as repairs, in the order of the file and in atomic batches, so at any moment the table has the
rows up to some line of the file.

A distant client has several batches in flight. A batch whose predecessor is unanswered repeats that one's rows as
*guards* (``GUARD_ETAG``), so the cluster refuses it unless they are in the table.
"""

import bisect
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain
from typing import Final, Literal

import anyio.to_thread
import attrs
import msgspec

from replog.apply.repairs import ABSENT_ETAG, GUARD_ETAG, NO_TABLES, RowImport, refused_row
from replog.client.client import Client
from replog.client.exempt_calls import without_shedding
from replog.client.pending_submits import Receipt
from replog.client.window import Window
from replog.errors import (
    CommandFailed,
    CommandTooLarge,
    NotAllowed,
    Overloaded,
    Refused,
    ReplogError,
    StorageFull,
    Unavailable,
)
from replog.service.tools.queries.import_check import (
    AskImport,
    CheckedRecords,
    CheckedRow,
    Columns,
    Content,
    DecimalMarks,
)

from .data_reader import DataReader, TableInfo
lazy from .import_spool import ImportSpool, PendingRow

FINDINGS_KEPT_MAX: Final = 20
_ADVICE_KEPT_MAX: Final = 1000
_QUERY_RECORDS_MAX: Final = 2000
"""The leader runs such a query in time slices, between which it serves other clients."""
_DISTANT_QUERY_S: Final = 0.004
_DISTANT_FIRST_RECORDS: Final = 80
"""A distant client sends many queries that need no time slices, so that the link and the leader work at once."""
_BATCH_ROWS_MAX: Final = 500
_BATCH_COST_S: Final = 0.025
"""A node does nothing else while it applies a batch. So a batch ends when checking its rows took this long."""
_REQUEST_BYTES: Final = 256 * 1024
_IN_FLIGHT_MAX: Final = 8
"""The most batches in flight. The commands of other clients may have to wait for all of them."""
_FRAMING_BYTES: Final = 32
"""More than the encoding adds to a row of a batch, with its etag, or to a whole request."""
_NOT_APPLIED: Final = (CommandFailed, CommandTooLarge, NotAllowed, Overloaded, StorageFull, Unavailable)

type Existing = Literal["refuse", "skip", "overwrite"]
"""What to do with a record whose key has another row in the table."""
type _Finding = tuple[int, int, str]
"""A line, a column and a text. Both numbers count from 1, and the column of a whole line is 0."""


@attrs.frozen(kw_only=True)
class ImportOptions:
    """The operator's choices. Only the keys that start with ``prefix`` are imported."""

    prefix: str | None = None
    existing: Existing = "refuse"
    checks_constraints: bool = True
    reason: str = ""
    is_verbatim: bool = False


class Findings:
    """Messages about the lines of a file, at most one for a cell. It counts all of them, and keeps some."""

    def __init__(self) -> None:
        self.count = 0
        self._first: list[_Finding] = []
        self._with_options: dict[tuple[int, str], _Finding] = {}
        self._recent_cells: set[tuple[int, int]] = set()

    @property
    def kept(self) -> list[_Finding]:
        """The messages of the first lines, and for each column the first with each advice to pass an option.

        An option such as ``--verbatim`` applies to the whole file, so the operator must see all that it would decide.
        """
        return sorted({*self._first, *self._with_options.values()})

    @property
    def names_options(self) -> bool:
        return bool(self._with_options)

    def add(self, line: int, text: str, column: int | None = None) -> None:
        """Record a message. ``column`` counts from 0."""
        column_number = 0
        if column is not None:
            column_number = column + 1
            if (line, column) in self._recent_cells:
                return
            self._recent_cells.add((line, column))
        self.count += 1
        finding = (line, column_number, text)
        bisect.insort(self._first, finding)
        del self._first[FINDINGS_KEPT_MAX:]
        advice = text.rpartition("; ")[2]
        if "pass --" in advice and len(self._with_options) < _ADVICE_KEPT_MAX:
            self._with_options.setdefault((column_number, advice), finding)

    def extend(self, other: Findings) -> None:
        """Add the messages that were held back until the end of the file."""
        self.count += other.count
        self._first = sorted([*self._first, *other._first])[:FINDINGS_KEPT_MAX]
        self._with_options = other._with_options | self._with_options

    def finish_lines(self, through: int) -> None:
        """Forget which cells of these lines have a message, so that memory does not grow with the file."""
        self._recent_cells = {cell for cell in self._recent_cells if cell[0] > through}


class _DecimalMarkCheck:
    """Decides from the whole file whether numbers such as ``1.200`` are fractions."""

    def __init__(self) -> None:
        self._doubts: dict[int | None, Findings] = defaultdict(Findings)
        self._point_columns: set[int] = set()
        self._has_comma = False

    def see(self, lines: Sequence[int], marks: DecimalMarks) -> None:
        self._point_columns |= marks.point_columns
        self._has_comma |= marks.has_comma
        for doubt in marks.doubts:
            self._doubts[doubt.column].add(lines[doubt.at], doubt.text, doubt.column)
            self._doubts[doubt.column].finish_lines(lines[doubt.at])

    def finish(self, invalid: Findings) -> None:
        """Report the doubts that remain. If the file has both marks, a number decides only for its own column."""
        if self._has_comma or not self._point_columns:
            for column in self._doubts.keys() - self._point_columns:
                invalid.extend(self._doubts[column])


@attrs.define
class ImportReport:
    """What the check has found, and how far the writing has come.

    Attributes:
        new, unchanged, different: The numbers of records whose key has no row, an equal row or another row.
        outside_prefix: The number of records that the prefix excludes.
        invalid: The records that are wrong in themselves, or repeat a key or a unique value of the file.
        conflicts: The records that do not fit the rows which the table has.
        has_violations: Whether a record is invalid only because of a constraint.
        slot: The slot of the last batch that was written.
        next_line: The first line that was not written, or None if there is none. All rows before it are in the table.
        unknown_through: If batches have an unknown outcome, their last line. They start at ``next_line``.
    """

    new: int = 0
    unchanged: int = 0
    different: int = 0
    outside_prefix: int = 0
    invalid: Findings = attrs.Factory(Findings)
    conflicts: Findings = attrs.Factory(Findings)
    has_violations: bool = False
    written: int = 0
    slot: int | None = None
    next_line: int | None = None
    unknown_through: int | None = None


async def importable_table(reader: DataReader, name: str) -> TableInfo:
    """Return a table. Raises the errors of ``DataReader``, and ``Refused`` if rows cannot be imported into it."""
    summary = await reader.summary()
    if not summary.is_service:
        raise Refused(f"{NO_TABLES}.")
    if (table := await reader.table(name)).internal:
        raise Refused(f"{table.internal}.")
    return table


@attrs.frozen(kw_only=True)
class TableImport:
    """One import. ``client`` must submit its commands as repairs, and ``command_bytes_max`` is its limit."""

    client: Client
    table: TableInfo
    options: ImportOptions
    spool: "ImportSpool"  # noqa: UP037
    command_bytes_max: int
    timeout_s: float
    report: ImportReport = attrs.Factory(ImportReport)
    _window: Window = attrs.field(init=False, factory=lambda: Window(_REQUEST_BYTES, width_max=_IN_FLIGHT_MAX))

    # --- checking ---

    async def check(
        self, columns: Columns | None, records: Iterable[tuple[int, Content]], progress: Callable[[int], None]
    ) -> None:
        """Check all records, which come with their lines, and fill in the report. Raises as ``DataReader`` does."""
        reader = DataReader(self.client, timeout_s=self.timeout_s)
        options = self.options
        count = 0
        empty = AskImport(
            self.table.name,
            self.table.version,
            options.prefix,
            options.checks_constraints,
            columns,
            [],
            options.is_verbatim,
            defers_marks=True,
        )
        marks = _DecimalMarkCheck()
        window = Window(_REQUEST_BYTES)
        distant_records = _DISTANT_FIRST_RECORDS

        def records_max() -> int:
            return min(_QUERY_RECORDS_MAX, distant_records) if window.is_distant else _QUERY_RECORDS_MAX

        async def ask(chunk: list[tuple[int, Content]]) -> list[tuple[list[int], CheckedRecords]]:
            answers = []
            while chunk:
                question = msgspec.structs.replace(empty, records=[content for _, content in chunk])
                answer = await self._ask(reader, question)
                answers.append(([line for line, _ in chunk[: answer.count]], answer))
                del chunk[: answer.count]
            return answers

        def keep(answers: list[tuple[list[int], CheckedRecords]]) -> None:
            nonlocal count, distant_records
            for lines, answer in answers:
                self._keep(lines, answer)
                marks.see(lines, answer.marks)
                progress(count := count + answer.count)
                if costs_s := sorted(one.cost_s for one in answer.rows if one.cost_s):
                    distant_records = 1 + int(_DISTANT_QUERY_S / costs_s[len(costs_s) // 2])

        await window.measure(self._ask(reader, empty))  # the columns and the prefix must fit without a record too
        chunks = self._chunks(records, self._bytes_left(empty), records_max)
        if first := next(chunks, None):
            window.widen_for(len(msgspec.msgpack.encode(first)))
            await window.run(ask, chain([first], chunks), keep)
        self._window.round_trip_s = window.round_trip_s
        self._window.width = min(_IN_FLIGHT_MAX, 1 + window.width // 4)  # a batch is as large as several queries
        marks.finish(self.report.invalid)
        await anyio.to_thread.run_sync(self._compare_lines, columns)  # sorting must not hold up the heartbeats

    async def _ask(self, reader: DataReader, question: AskImport) -> CheckedRecords:
        return await without_shedding(reader.ask(question, CheckedRecords))

    def _bytes_left(self, empty_request: object) -> int:
        return self.command_bytes_max - len(msgspec.msgpack.encode(empty_request)) - _FRAMING_BYTES

    def _chunks(
        self, records: Iterable[tuple[int, Content]], bytes_max: int, records_max: Callable[[], int]
    ) -> Iterator[list[tuple[int, Content]]]:
        chunk: list[tuple[int, Content]] = []
        total = 0
        for line, content in records:
            if (size := len(msgspec.msgpack.encode(content))) > bytes_max:
                self._refuse_size(line)
                continue
            is_too_large = total + size > min(bytes_max, _REQUEST_BYTES)
            if chunk and (len(chunk) >= records_max() or is_too_large):
                yield chunk
                chunk = []
                total = 0
            chunk.append((line, content))
            total += size
        if chunk:
            yield chunk

    def _refuse_size(self, line: int) -> None:
        limit = f"{self.command_bytes_max:,} bytes"
        self.report.invalid.add(line, f"the row does not fit in a command of {limit}; raise [node] command_bytes_max")

    def _keep(self, lines: Sequence[int], answer: CheckedRecords) -> None:
        report = self.report
        bytes_max = self._bytes_left(self._batch([]))
        kept = []
        report.outside_prefix += answer.count - len(answer.rows) - len({one.at for one in answer.problems})
        for problem in answer.problems:
            report.invalid.add(lines[problem.at], problem.text, problem.column)
            report.has_violations |= problem.is_constraint
        report.invalid.finish_lines(lines[answer.count - 1])
        for one in answer.rows:
            line = lines[one.at]
            if one.row is None:
                report.unchanged += 1
            elif one.etag == ABSENT_ETAG:
                report.new += 1
            else:
                report.different += 1
                one = self._resolve_conflict(line, one)
            if one.row is not None and _size(one.key, one.row) > bytes_max:
                self._refuse_size(line)
            kept.append((line, one))
        self.spool.add(kept)

    def _resolve_conflict(self, line: int, checked: CheckedRow) -> CheckedRow:
        """Apply the operator's choice to a record whose key has another row. Return what the spool must keep."""
        conflicts = self.report.conflicts
        match self.options.existing:
            case "skip":
                return msgspec.structs.replace(checked, row=None, claims=[])
            case "refuse":
                conflicts.add(line, "the table has another row with this key")
            case "overwrite" if checked.reset_fields:
                names = ", ".join(checked.reset_fields)
                conflicts.add(line, f"the file lacks {names}, which --overwrite would reset; add the values")
        return checked

    def _compare_lines(self, columns: Columns | None) -> None:
        report = self.report
        for line, first in self.spool.repeated_keys():
            report.invalid.add(line, f"the key is also on line {first}")
        if not report.invalid.count:  # a line that is in the file twice would be named again
            for line, first, index in self.spool.repeated_claims():
                report.invalid.add(line, f"the row has the same value in the unique index {index} as line {first}")
        for line, padded in self.spool.lost_zeros():
            cause = f"the table has the key {padded}, so a spreadsheet may have dropped this key's zeros"
            report.invalid.add(line, f"{cause}; restore them, or pass --verbatim", columns.key[0] if columns else None)
        for line, index, holder, later in self.spool.blocked_claims():
            advice = "" if later is None else f" until line {later} changes it; move that line up, or delete that row"
            report.conflicts.add(
                line, f"the table's row {holder} has the same value in the unique index {index}{advice}"
            )

    # --- writing ---

    async def write(self, progress: Callable[[int], None]) -> None:
        """Write the rows that have passed ``check``. After any exception, the report says which rows are in.

        Raises the errors of ``Client.submit``, and ``Refused`` if the table has changed so that a row no longer fits.
        """
        report = self.report
        assert report.invalid.count == report.conflicts.count == 0
        batches = self._batches()
        unwritten = deque[list["PendingRow"]]()
        while again := await self._write_run(_drained(unwritten, batches), progress):
            unwritten.extendleft(reversed(again))
        report.next_line = None

    async def _write_run(
        self, batches: Iterator[list[PendingRow]], progress: Callable[[int], None]
    ) -> deque[list[PendingRow]]:
        """Write batches until one fails. If only its guards were the cause, return the batches to send again."""
        report = self.report
        unwritten: deque[list[PendingRow]] = deque()
        bytes_max = self._bytes_left(self._batch([]))
        failed: list[tuple[int, Receipt | ReplogError]] = []  # the first failure, and all outcomes after it

        def requests() -> Iterator[tuple[int, bytes]]:
            while not failed and (rows := next(batches, None)):
                guards = unwritten[-1] if unwritten else []
                unwritten.append(rows)
                if guards and sum(_size(one.key, one.row) for one in guards + rows) > bytes_max:
                    return
                report.next_line = unwritten[0][0].line
                report.unknown_through = rows[-1].line
                yield len(guards), msgspec.msgpack.encode(self._batch(rows, guards))

        async def submit(request: tuple[int, bytes]) -> tuple[int, Receipt | ReplogError]:
            try:
                return request[0], await without_shedding(self.client.submit(request[1], timeout=self.timeout_s))
            except ReplogError as error:
                return request[0], error

        def count(answer: tuple[int, Receipt | ReplogError]) -> None:
            if failed or isinstance(receipt := answer[1], ReplogError) or receipt.reply:
                failed.append(answer)
                return
            rows = unwritten.popleft()
            report.written += len(rows)
            report.slot = receipt.slot
            if unwritten:
                report.next_line = unwritten[0][0].line
            else:
                report.next_line = rows[-1].line + 1
                report.unknown_through = None
            progress(report.written)

        await self._window.run(submit, requests(), count)
        unknown = (rows[-1].line for rows, (_, one) in zip(unwritten, failed, strict=False) if _may_be_written(one))
        report.unknown_through = max(unknown, default=None)
        if failed:
            guard_count, outcome = failed[0]
            if isinstance(outcome, ReplogError):
                raise outcome
            at, reason = refused_row(outcome.reply)
            if at is not None and at >= guard_count:
                raise Refused(f"line {unwritten[0][at - guard_count].line}: {reason}.")
            if at is None or report.unknown_through is not None:
                raise Refused(f"{reason}.")
        return unwritten

    def _batch(self, rows: Sequence[PendingRow], guards: Sequence[PendingRow] = ()) -> RowImport:
        triples = [(one.key, one.row, GUARD_ETAG) for one in guards] + [(one.key, one.row, one.etag) for one in rows]
        return RowImport(self.table.name, triples, self.table.version, self.options.reason)

    def _batches(self) -> Iterator[list[PendingRow]]:
        bytes_max = min(self._bytes_left(self._batch([])), _REQUEST_BYTES)
        rows: list[PendingRow] = []
        total = 0
        cost_s = 0.0
        for one in self.spool.pending():
            size = _size(one.key, one.row)
            is_full = len(rows) == _BATCH_ROWS_MAX or total + size > bytes_max or cost_s >= _BATCH_COST_S
            if rows and is_full:
                yield rows
                rows = []
                total = 0
                cost_s = 0.0
            rows.append(one)
            total += size
            cost_s += one.cost_s
        if rows:
            yield rows


def _drained(first: deque[list[PendingRow]], then: Iterator[list[PendingRow]]) -> Iterator[list[PendingRow]]:
    while rows := first.popleft() if first else next(then, None):
        yield rows


def _may_be_written(outcome: Receipt | ReplogError) -> bool:
    return not (outcome.reply if isinstance(outcome, Receipt) else isinstance(outcome, _NOT_APPLIED))


def _size(key: bytes, row: bytes) -> int:
    return len(key) + len(row) + _FRAMING_BYTES
