"""The checks by which a node refuses new code at its start, and a leader refuses to activate a version."""

from __future__ import annotations

from typing import Final, NamedTuple

from replog.errors import SchemaChanged
from replog.service.class_members import Layout
from replog.service.context import Frame

from .checked_state import CheckedState
from .description import INTERNAL, UNTIL, Schema, methods_at, serves
from .facts import Facts, differences
from .table_check import TableProblem, table_problems
from .timer_check import BrokenTimers, broken_by_activation, broken_timers

_KEEP_COMMAND: Final = (
    'To rename the command, use @replog.command(name="{name}"). To change or remove it, keep its old form with '
    '@replog.command(name="{name}", until={until}) as long as its timers are pending.'
)


class DeployProblems(NamedTuple):
    tables: list[TableProblem]
    timers: list[BrokenTimers]


def deploy_problems(frame: Frame, layout: Layout, stored: Schema) -> DeployProblems:
    """Return why a node with the class ``layout`` must not start on a state whose last code had the schema ``stored``.

    Timers are checked only if ``frame`` has a state and ``stored`` describes the methods. Release 0.2 did not describe
    them, and without that the check cannot tell whether this code breaks a timer or it was already broken.
    """
    methods = {} if frame.state is None else stored.methods or {}
    timers = broken_timers(frame.state, methods, methods_at(layout, frame.version))
    return DeployProblems(table_problems(frame, stored.tables, layout), list(timers))


def check_deploy(frame: Frame, layout: Layout, stored: Schema) -> None:
    """Raise ``SchemaChanged`` if the code no longer matches the stored rows or the pending timers."""
    tables, timers = deploy_problems(frame, layout, stored)
    if not (tables or timers):
        _check_earlier_forms(layout, frame.version, stored.methods or {})
        return
    name, new = layout.cls.__name__, max(frame.version + 1, layout.version)
    general = (
        f"Go back to the earlier code, or declare the change: class {name}(replog.Service, version={new}) "
        f"with table.migrate(to={new}, ...) for a changed row, index(..., since={new}) for a new index, or "
        "previous=OldClass for a changed or removed index or table."
    )
    advice = [*dict.fromkeys(f"The cause: {one.cause}." if one.cause else general for one in tables)]
    advice += [_KEEP_COMMAND.format(name=one.command.rpartition(".")[2], until=frame.version + 1) for one in timers[:1]]
    raise SchemaChanged(
        f"{name} does not match the {'stored rows' if tables else 'pending timers'} of version {frame.version}: "
        f"{'; '.join(map(str, [*tables, *timers]))}. Nothing was changed. {' '.join(advice)} "
        "`replog schema check` prints the declarations to add."
    )


def _check_earlier_forms(layout: Layout, version: int, stored: dict[str, Facts]) -> None:
    """Raise ``SchemaChanged`` if an ``until`` form has other types than the deployed method that it replaces.

    When replog derives such a form from a migration, it assumes that the deployed method used the old row type. Only
    the stored description can confirm that.
    """
    for name, facts in methods_at(layout, version).items():
        if name in stored and UNTIL not in name and (form := layout.form(name, version)).until:
            problems = [f"{path} {problem}" for path, problem in differences(stored[name], facts) if path != INTERNAL]
            if problems and not (
                serves(facts, stored[name]) or serves(stored[name], facts)
            ):  # the second is a rollback
                raise SchemaChanged(
                    f"{layout.cls.__name__} would serve {name} with other types than version {version} has: "
                    f"{problems[0]}. Nothing was changed. Give the method a form with until={form.until} and the "
                    "deployed types. `replog schema check` prints the declarations to add."
                )


def activation_problem(view: CheckedState, layout: Layout, old: int, new: int) -> str:
    """Return why version ``new`` must not replace version ``old`` now, or "" if it may."""
    timers = "; ".join(map(str, broken_by_activation(view, layout, old, new)))
    return timers and (
        f"version {new} would break timers: {timers}. Let them fire, cancel them, or deploy code that runs them; "
        "`replog schema check` prints the declarations to add"
    )
