"""Reports the changes to tables and parts, with the declarations that the node's check asks for."""

import re
from collections.abc import Mapping
from typing import Any

from replog.service.schema.description import ROW_VERSION, UNTIL, Schema
from replog.service.schema.facts import REMOVED, Facts, Type, differences, facts_under, type_at
from replog.service.schema.table_check import TableProblem

from .code_writer import is_among, is_class
from .comparison import Comparison, Verdict, classes_at, is_library, summary
from .index_changes import report_indexes
from .lossy_rows import has_gained_facts, has_lost_facts


def report_parts(comparison: Comparison, broken: Mapping[str, str]) -> None:
    """Report the parts that were added, renamed or removed. ``broken`` has the commands whose timers would break."""
    old = _parts(comparison.old)
    now = _parts(comparison.now)
    new = _parts(comparison.new)
    added = [name for name in new if name not in old]
    for name in old:
        if name in new or f"{name}.".startswith(comparison.reported_parts):
            continue
        comparison.reported_parts += (f"{name}.",)
        timers = [command for command in broken if command.startswith(f"{name}.")]
        verdict: Verdict = "warning" if name in now and not timers else "missing"
        if other := next((one for one in added if old[name] <= new[one]), ""):
            added.remove(other)
            _report_renamed_part(comparison, verdict, name, other)
            continue
        advice = f"Version {comparison.target} deletes its rows and refuses its clients."
        if timers:
            advice += f" Pending timers call {', '.join(timers)}; let them fire, or cancel them."
        comparison.report(verdict, f"part {name}", REMOVED, advice)
        if name not in now:
            comparison.require_previous()
    for name in added:
        if not f"{name}.".startswith(comparison.reported_parts):
            comparison.reported_parts += (f"{name}.",)
            comparison.report("safe", f"part {name}", "is new")


def _report_renamed_part(comparison: Comparison, verdict: Verdict, name: str, other: str) -> None:
    stored = name.rpartition(".")[2]
    cls = type(comparison.part_of(f"{other}."))
    comparison.reported_parts += (f"{other}.",)
    comparison.drops -= {table for table in comparison.drops if table.startswith(f"{name}.")}
    advice = f'Its rows, timers and clients have the old name. Keep that name with name="{stored}".'
    constructor_owner = next(base for base in cls.__mro__ if "__init__" in vars(base))
    if not is_library(vars(constructor_owner)["__init__"]):
        advice += f" {cls.__name__}.__init__ must take it, and call super().__init__(name=name)."
    comparison.report(verdict, f"part {name}", f"was renamed to {other}", advice)
    is_generic = bool(getattr(cls, "__parameters__", ()))
    declared = f"{cls.__name__}[...]" if is_generic else cls.__name__
    comparison.edit(other, "add keywords", f'{comparison.attribute_of(other)} = {declared}(..., name="{stored}")')


def _parts(schema: Schema) -> dict[str, set[str]]:
    """Return the names of the tables and methods in each part, outer parts first."""
    parts: dict[str, set[str]] = {}
    for name in sorted([*schema.tables, *schema.methods]):
        for dot in re.finditer(r"\.", name):
            member = name[dot.start() :].partition(UNTIL)[0]
            parts.setdefault(name[: dot.start()], set()).add(member)
    return parts


def report_tables(comparison: Comparison, problems: list[TableProblem]) -> None:
    """Report each table and index. ``problems`` are those for which a node would refuse the code."""
    old = comparison.unreported(comparison.old.tables)
    new = comparison.unreported(comparison.new.tables)
    problems = [one for one in problems if one.table in old]

    renamed, added = _renamed_and_added(old, new, problems)
    comparison.drops.difference_update(renamed)
    migrated = {one.table for one in problems if one.path.startswith("row")}
    for name in migrated:
        comparison.introduced += _introduced_classes(old[name], new[name])
    remaining = [one for one in problems if one.table not in renamed]
    layout = comparison.layout
    if _needs_previous(comparison, remaining, migrated) and layout.at(comparison.active) is layout:
        comparison.require_previous()

    for name in sorted(old):
        part = comparison.part_of(name)
        if part is not None and comparison.attribute_of(name) in part._replog_value_tables[1:]:
            continue  # the part's first table shows the change of its values
        own = [one for one in problems if one.table == name]
        if name in renamed:
            _report_renamed(comparison, name, renamed[name])
        elif own:
            _report_problems(comparison, name, own)
        else:
            _report_accepted(comparison, name)
    for name in added:
        comparison.report("safe", f"table {name}", "is new")


def _renamed_and_added(
    old: dict[str, Facts], new: dict[str, Facts], problems: list[TableProblem]
) -> tuple[dict[str, str], list[str]]:
    """Return the new name of each renamed table, and the tables that are really new.

    A removed table counts as renamed to the first new table that has the same types.
    """
    removed = [one.table for one in problems if not one.path]
    added = [name for name in new if name not in old]
    renamed = {}
    for name in removed:
        if other := next((other for other in added if _has_same_types(old[name], new[other])), ""):
            renamed[name] = other
            added.remove(other)
    return renamed, added


def _introduced_classes(old: Facts, new: Facts) -> list[Type]:
    """Return the classes in a table's new row type that its old one does not have."""
    before = classes_at([old], "row")
    after = classes_at([new], "row")
    return [one for one in after if not is_among(one, before)]


def _needs_previous(comparison: Comparison, problems: list[TableProblem], migrated: set[str]) -> bool:
    """Return whether to advise ``previous=``, which runs the deployed class until the new version is active.

    Args:
        problems: The problems of the tables that were not renamed.
        migrated: The tables whose rows need a migration.
    """
    old = comparison.old.tables
    new = comparison.new.tables
    loses_table = any(not one.path for one in problems)

    # Without the old class, replog refuses a method that has a class which a migration introduces.
    in_methods = classes_at(comparison.old.methods.values(), "arguments", "result")
    shares_class_with_method = any(is_among(one, in_methods) for one in comparison.introduced)

    row_changes = [(old[name], new[name]) for name in migrated]
    is_lossy = any(has_lost_facts(before, after) or has_gained_facts(before, after) for before, after in row_changes)
    return loses_table or shares_class_with_method or is_lossy or _can_avoid_down(comparison, migrated)


def _can_avoid_down(comparison: Comparison, migrated: set[str]) -> bool:
    """Return whether ``previous=`` would spare the user writing ``down=`` for the tables ``migrated``.

    A part's values need ``down=`` for their clients anyway. A class that already has one keeps its form.
    """
    declared = (*table._migrations for table in comparison.layout.tables.values())
    has_down = any(one.to == comparison.target and one.down for one in declared)
    if not migrated or has_down:
        return False
    return not any(comparison.value_part_of(name) for name in migrated)


def _has_same_types(old: Facts, new: Facts) -> bool:
    return not any(differences(facts_under(old, "key", "row"), facts_under(new, "key", "row")))


def _migrates(comparison: Comparison, name: str) -> bool:
    layout = comparison.layout
    return name in layout.tables and layout.is_converted(layout.tables[name], comparison.active, layout.version)


def _report_renamed(comparison: Comparison, name: str, other: str) -> None:
    stored = name.rpartition(".")[2]
    advice = f'Its rows are stored under the old name. Keep that name with name="{stored}".'
    comparison.report("missing", f"table {name}", f"was renamed to {other}", advice)
    comparison.edit(other, "add keywords", f'{comparison.attribute_of(other)} = replog.Table[...](name="{stored}")')


def _report_accepted(comparison: Comparison, name: str) -> None:
    """Report the changes to a table with which a node starts."""
    subject = f"table {name}"
    old = comparison.old.tables[name]
    new = comparison.new.tables.get(name)
    version = comparison.layout.version
    if new is None:
        if name in comparison.now.tables:
            comparison.report("warning", subject, "is dropped", f"Activating version {version} deletes its rows.")
        else:
            comparison.report("safe", subject, "was removed, and has no rows")
        return
    if difference := summary(facts_under(old, "key", "row"), facts_under(new, "key", "row")):
        advice = f"Version {version} migrates the rows." if _migrates(comparison, name) else ""
        comparison.report("safe", subject, difference, advice)
    elif _migrates(comparison, name):
        comparison.report("safe", subject, f"is migrated by version {version}")
    report_indexes(comparison, name)


def _report_problems(comparison: Comparison, name: str, problems: list[TableProblem]) -> None:
    """Report why the code does not fit a deployed table, with advice. Propose a migration for a changed row type."""
    subject = f"table {name}"
    target = comparison.target
    if (running := comparison.layout.at(comparison.active).cls) is not comparison.layout.cls:
        difference = "; ".join(f"{one.path} {one.problem}".strip() for one in problems)
        comparison.report("missing", subject, difference, previous_differs(running))
        return
    if not problems[0].path:
        advice = f'Version {target} must drop it, which deletes its rows. If you renamed it, add name="{name}" instead.'
        comparison.report("missing", subject, REMOVED, advice)
        return
    old = comparison.old.tables[name]
    now = comparison.now.tables[name]
    if any(one.path.startswith("key") for one in problems):
        advice = (
            f"A key cannot be migrated. Give this table its key type {old['key'].code or old['key'].text} back. Then "
            "add a table with the new key, and a command that moves the rows in batches."
        )
        comparison.report("missing", subject, summary(facts_under(old, "key"), facts_under(now, "key")), advice)
    if any(one.path.startswith("row") for one in problems):
        advice = f"The stored rows need a migration in version {target}."
        comparison.report("missing", subject, summary(facts_under(old, "row"), facts_under(now, "row")), advice)
        _propose_migration(comparison, name)
    if others := [one for one in problems if not one.path.startswith(("key", "row"))]:
        advice = f"Version {comparison.active} is active, so a new migration needs to={target} and version={target}."
        if int(stored := old[ROW_VERSION].text) > int(now[ROW_VERSION].text):
            advice = f"Without its migrate line, the table must state that its rows have version {stored}."
            holder = comparison.value_part_of(name) or name
            comparison.edit(holder, "add keywords", f"{comparison.attribute_of(holder)} = ...(row_version={stored})")
            comparison.require_min_version(int(stored))
        comparison.report("missing", subject, "; ".join(f"{one.path} {one.problem}" for one in others), advice)


def extended_parts(comparison: Comparison) -> list[str]:
    """Return the names of the parts whose values gain a field or member, which older readers lack."""
    old = comparison.old.tables
    new = comparison.new.tables
    extended = set()
    for name in old.keys() & new.keys():
        part = comparison.value_part_of(name)
        if not part:
            continue
        before = facts_under(old[name], "row.value")
        after = facts_under(new[name], "row.value")
        if len(after) > len(before):
            extended.add(part)
    return sorted(extended)


def previous_differs(running: type) -> str:
    """Return the advice for a difference in the class that ``previous=`` names."""
    return (
        f"{running.__module__}.{running.__name__} runs until the new version is active, so it must be the deployed "
        "code. Undo the change there, and in the classes that it imports."
    )


def _propose_migration(comparison: Comparison, name: str) -> None:
    """Propose the ``migrate`` call that converts a table's rows, or the values of its ``Queue`` or ``KV``."""
    table: Any = comparison.layout.tables[name]
    old = type_at(comparison.old.tables[name], "row")
    new = type_at(comparison.new.tables[name], "row")
    if part := comparison.value_part_of(name):
        name, old, new = part, old.parts[".value"], new.parts[".value"]
    receiver = comparison.attribute_of(name)
    writer = comparison.writer(name)
    arguments = [f"to={comparison.target}", f"old={writer.annotation(old)}"]
    arguments.append(f"up=lambda old: {writer.upgrade('old', old, new, is_stored=True)}")
    if part or "previous" not in comparison.keywords:
        arguments.append(f"down=lambda new: {writer.downgrade('new', new, old)}")
    if "previous" not in comparison.keywords and is_class(new) and "[" not in new.annotation:
        comparison.converted_rows[new.annotation] = old
    is_declared = any(one.to == comparison.target for one in table._migrations)
    lines = ",\n    ".join(arguments)
    code = f"{receiver}.migrate(\n    {lines},\n)"
    comparison.require_version()
    comparison.edit(name, "replace" if is_declared else "add", code)
