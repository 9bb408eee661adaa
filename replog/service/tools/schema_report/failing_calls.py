"""Reports the calls that a correctly declared migration would fail, and the declaration that keeps them working."""

import inspect
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any

from replog.apply.checks.line_budget import BudgetExceeded, run_with_line_budget
from replog.apply.deploys.versions import NEWEST_CLUSTER_VERSION
from replog.service.class_members import has_migrated_values
from replog.service.schema.facts import facts_of, type_at
from replog.service.tables.down_check import reads_back
from replog.service.tables.stored_form import StoredTable
from replog.service.tables.table import RowMigration, Table
from replog.service.values.lazy_annotations import resolved
from replog.service.versions.caller_version_check import caller_problem, classes_in
from replog.service.versions.converted_methods import old_shape
from replog.service.versions.example_rows import example_rows

from .code_writer import TODO, CodeWriter
from .comparison import Comparison, is_library
from .lossy_rows import KEEP_OLD_CLASS, has_gained_facts
from .unfinished_code import commands_using


def report_refused_clients(comparison: Comparison) -> None:
    """Warn of the methods of a ``KV``, ``Queue`` or ``Log`` that refuse the deployed clients after the activation."""
    layout = comparison.layout
    active = comparison.active
    for part in layout.parts:
        refused = [
            name
            for name, method in layout.methods.items()
            if method.part is part and name in comparison.old.methods
            if has_migrated_values(method, active, layout.version)
            if caller_problem(layout, name, active, layout.version, NEWEST_CLUSTER_VERSION)
        ]
        if not refused:
            continue
        name = part._replog_path[:-1]
        one_way = [one for one in part._replog_migrations if one.to > active and one.down is None]
        advice = "With down=, the clients of both versions work throughout."
        if not one_way:
            advice = f"replog converts only a recipe's own methods. Add their old forms, with until={active + 1}."
        difference = f"version {layout.version} refuses older clients that call {', '.join(sorted(refused))}"
        comparison.report("warning", f"part {name}", difference, advice)
        for one in one_way:
            down = _guess_down(comparison, name, getattr(part, part._replog_value_tables[0]), one)
            code = f"{comparison.attribute_of(name)}.migrate(..., to={one.to}, down={down})"
            comparison.edit(name, "add keywords", code)


def _guess_down(comparison: Comparison, part: str, table: Table[Any, Any], values: RowMigration) -> str:
    """Return code for a missing ``down``. It has a ``TODO``, unless ``up`` undoes it for the made-up rows."""
    names = getattr(sys.modules.get(comparison.owner_of(part).__module__), "__dict__", {})
    old = old_shape(values)
    writer = CodeWriter([], comparison.active, {cls.__name__: _name_in(names, cls) for cls in classes_in(old)})
    new = type_at(dict(facts_of(table._row_shape(values.to), "row")), "row").parts[".value"]
    guess = writer.downgrade("new", new, type_at(dict(facts_of(old, "row")), "row"))

    def is_restored(row: Any) -> bool:
        with suppress(Exception):
            stored = old.unstructure(eval(guess, names | {"new": row.value}))
            return bool(values.up(old.structure(stored)) == row.value)
        return False

    is_checked = set(_try_examples(table, values.to - 1, is_restored)) == {True}
    return f"lambda new: {guess if is_checked or TODO in guess else f'{TODO}({guess})'}"


def _name_in(names: dict[str, Any], cls: type) -> str:
    """Return the expression for a class in a module that has these global names."""
    names = {name: resolved(one) for name, one in names.copy().items()}
    module = next((name for name, one in names.items() if one is inspect.getmodule(cls)), cls.__module__)
    return next((name for name, one in names.items() if one is cls), f"{module}.{cls.__qualname__}")


def report_unstorable_rows(comparison: Comparison) -> None:
    """Warn of the tables whose new rows may not read back through ``down`` and ``up``, which fails their command."""
    layout = comparison.layout.at(comparison.active)
    active = comparison.active
    for name in sorted(layout.tables.keys() & comparison.old.tables.keys() & comparison.new.tables.keys()):
        table = layout.tables[name]
        part = comparison.part_of(name)
        member = name
        if not table._awaits_activation(active):
            continue
        if comparison.value_part_of(name) and part._replog_migrations:
            # A client's values survive, or are not sent. Only the service's own code can store others.
            member = part._replog_path[:-1]
            is_first = comparison.attribute_of(name) == part._replog_value_tables[0]
            if not is_first or all(is_library(one.function) for one in layout.methods.values() if one.is_command):
                continue
        is_wider = has_gained_facts(comparison.old.tables[name], comparison.new.tables[name])
        if is_wider or not all(_try_examples(table, layout.version, partial(_reads_back, table, active))):
            commands = ", ".join(commands_using(comparison, comparison.attribute_of(member)))
            advice = "A command that stores such a row fails from the deploy until the activation."
            if commands:
                advice += f" That can affect {commands}."
            difference = f"may get rows that version {active} cannot store, because up= does not restore them"
            comparison.report("warning", f"table {name}", difference, f"{advice} {KEEP_OLD_CLASS}")
            if layout is comparison.layout:
                comparison.require_previous()


def _reads_back(table: Table[Any, Any], version: int, row: Any) -> bool:
    return reads_back(table._codec.row, row, lambda: table._decode_or_raise(table._encode_row(row, version)))


def _try_examples(table: Table[Any, Any], version: int, check: Callable[[Any], bool]) -> Iterator[bool]:
    """Yield the result of ``check`` for each made-up row of a version that the application's code accepts."""
    for _, data in example_rows(StoredTable(table), version):
        with suppress(Exception, SystemExit, BudgetExceeded):
            yield run_with_line_budget(check, run_with_line_budget(table._decode_or_raise, data))
