"""Detects a code change that would reinterpret the stored rows.

New code must keep every fact of a table, and may add a whole table. A rollback may remove an addition again, as long as
no row uses it. Indexes do not count, because the leader keeps them in step with its code (D4).
"""

from collections.abc import Iterator
from typing import Any, NamedTuple

from replog.service.class_members import Layout
from replog.service.context import Frame
from replog.service.values import keys

from .description import INDEX, ROW_VERSION, can_be_addition, tables_of
from .facts import REMOVED, Facts, differences, outermost
from .field_advice import declarations


class TableProblem(NamedTuple):
    """A change that the stored rows do not allow.

    Attributes:
        path: The fact that has changed, or "" for the whole table.
        cause: The probable mistake in a declaration, or "".
        declaration: How to declare the change without a version, or "".
    """

    table: str
    path: str
    problem: str
    cause: str = ""
    declaration: str = ""

    def __str__(self) -> str:
        subject = f"in the table {self.table}, {self.path}" if self.path else f"the table {self.table}"
        return f"{subject} {self.problem}"


def _wrong_old(layout: Layout, name: str, version: int) -> str:
    """Return advice to correct the ``old=`` argument of the first migration of table ``name`` after ``version``.

    That argument must be the row type stored at ``version``. Returns "" if the table has no such migration.
    """
    table = layout.tables[name]
    to = next((migration.to for migration in table._migrations if migration.to > version), None)
    declaration = f"{table._advised_name}.migrate(to={to}, old={table._row_shape(version).name})"
    return "" if to is None else f"old= in {declaration} must be the row type that version {version} stores"


def check_steps(layout: Layout) -> None:
    """Check that a service class can read the rows of the class that it names with the keyword ``previous=``.

    That class is the code of the earlier version. It runs until the new version is activated, so it wrote the rows.

    Raises:
        TypeError: A table has another key type, or another row type and no migration from the earlier one.
    """
    if layout.previous is None:
        return
    version = layout.previous.version
    before = tables_of(layout.previous, version)
    after = tables_of(layout, version)
    for name in before.keys() & after.keys():
        for path, problem in differences(before[name], after[name], layout.oldest):
            if path.startswith("key"):
                advice = ". Declare a new table"
            elif not path.startswith("row"):
                continue
            elif cause := _wrong_old(layout, name, version):
                advice = f"; {cause}"
            else:
                advice = f". Declare {layout.tables[name]._advised_name}.migrate(to={version + 1}, ...)"
            raise TypeError(
                f"{layout.cls.__name__} cannot read the rows of {layout.previous.cls.__name__}: in the table "
                f"{name}, {path} {problem}{advice}"
            )


def table_problems(frame: Frame, stored: dict[str, Facts], layout: Layout, *, is_start: bool) -> Iterator[TableProblem]:
    """Compare the ``stored`` facts with the tables of the class that runs in ``frame``.

    If the frame has no state, every table is assumed to have rows that use all of its facts.

    Args:
        is_start: Whether a node is starting with this code.
            It takes the removal of any optional field or member for a rollback, if no row uses that. A member that
            joined with the newer code has no record of the older one, so it cannot know what was added.
    """
    wanted = tables_of(frame.layout, frame.version)
    state = frame.state
    for name, facts in stored.items():
        before = {path: fact for path, fact in facts.items() if not path.startswith(INDEX)}
        if name not in wanted:
            if state is None or any(state.scan(keys.stored_prefix(f"{name}/"))):  # an unused table can go
                yield TableProblem(name, "", REMOVED)
            continue
        after = wanted[name]
        found = list(differences(before, after, layout.oldest))
        is_undoing = all(
            problem == REMOVED and (before[path].is_addition or (is_start and can_be_addition(before, path)))
            for path, problem in found
        ) and not any(differences(after, before))
        if found and is_undoing and after.keys() < before.keys() and _rows_fit(frame, frame.layout.tables[name]):
            continue
        lines = declarations(before, after)
        for path, problem in outermost(found):
            cause = _wrong_old(frame.layout, name, frame.version) if path.startswith("row") else ""
            is_row_version = path == ROW_VERSION
            if is_row_version and int(after[path].text) < int(before[path].text):
                advised = frame.layout.tables[name]._advised_name
                cause = f"without its migrate line, {advised} must be declared with row_version={before[path].text}"
            yield TableProblem(name, path, problem, cause, lines.get(path, ""))


def _rows_fit(frame: Frame, table: Any) -> bool:
    """Return whether the table's types can represent every stored key and row. This reads the whole table."""
    try:
        return frame.state is not None and all(
            table._stored_key(table._key_of(key)) == key
            and table._encode_row(table._decode_row(row), frame.version) == row
            for key, row in frame.state.scan(table._prefix)
        )
    except LookupError, TypeError, ValueError:
        return False
