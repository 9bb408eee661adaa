"""Finds declarations that have the right types, but whose code would fail once it is deployed.

An example is a migration that still contains ``TODO``. The checks read the names in the bytecode, and run nothing. If
the names do not prove a mistake, they report nothing.
"""

import builtins
import dis
import inspect
from collections.abc import Container, Iterator
from types import CodeType, FunctionType
from typing import Any, Final

from replog.service.calls.methods import Method
from replog.service.calls.parameter_defaults import as_written
from replog.service.timer_calls import has_other_parameters
from replog.service.values.code_objects import code_objects

from .comparison import Comparison, is_library

_TIMER_METHODS: Final = frozenset({"after", "at", "cancel"})


def report_undefined_names(comparison: Comparison) -> None:
    """Report each ``until=`` method and each ``up`` or ``down`` that uses an undefined name, such as ``TODO``."""
    layout = comparison.layout
    used: list[tuple[str, Any]] = []
    for name, table in layout.tables.items():
        used += [(f"table {name}", function) for one in table._migrations for function in (one.up, one.down)]
    for part in layout.parts:
        subject = f"part {part._replog_path[:-1]}"
        used += [(subject, function) for one in part._replog_migrations for function in (one.up, one.down)]
    for name, method in layout.methods.items():
        used += [
            (f"{method.kind} {name}", one)
            for one in dict.fromkeys(form.function for form in method.forms() if form.until)
        ]
    for subject, function in used:
        if inspect.isfunction(function) and (names := _undefined_names(as_written(function))):
            code = as_written(function).__code__
            advice = f"Complete the code at line {code.co_firstlineno} of {code.co_filename}."
            comparison.report("missing", subject, f"uses the undefined name {names[0]}", advice)


def _undefined_names(function: FunctionType) -> list[str]:
    used = (one.argval for one in _instructions(function.__code__) if one.opname == "LOAD_GLOBAL")
    return [name for name in used if name not in function.__globals__ and not hasattr(builtins, name)]


def report_early_timers(comparison: Comparison) -> None:
    """Report code that runs in the deployed version, and sets or cancels a timer in the form of a later version."""
    layout = comparison.layout
    active = comparison.active
    if layout.at(active) is not layout:
        return
    for name, method in layout.methods.items():
        deployed = next(iter(method.forms_at(active)), None)
        if not method.is_command or (deployed is not None and not has_other_parameters(deployed, method)):
            continue
        if setters := timer_setters(comparison, method, comparison.layout.methods):
            comparison.report(
                "missing",
                f"command {name}",
                f"has timers that {' and '.join(setters)} would set or cancel before version {method.since} is active",
                _early_timer_advice(comparison, method, deployed),
            )


def timer_setters(comparison: Comparison, method: Method, roots: Container[str]) -> list[str]:
    """Return the functions that set or cancel a timer of ``method``, and that the methods named ``roots`` can reach."""
    own = method.function.__name__
    return [one.__name__ for one in _running(comparison, method, roots) if own in _timer_targets(one)]


def commands_using(comparison: Comparison, attribute: str) -> list[str]:
    """Return the application's commands that can reach the name of a table or part in the deployed version."""
    return [
        name
        for name, method in sorted(comparison.layout.methods.items())
        if method.is_command and not is_library(method.function)
        if any(attribute in _attributes(function) for function in _running(comparison, method, {name}))
    ]


def _early_timer_advice(comparison: Comparison, method: Method, deployed: Method | None) -> str:
    """Return the advice for a timer of ``method`` that is set too early. ``deployed`` is its form in that version."""
    condition = f"self.{method.function.__name__} only where self.version >= {method.since}"
    if deployed is not None:
        return (
            f"Name self.{deployed.function.__name__} there, with its arguments. Name {condition}, and then cancel both."
        )
    retired = " or ".join(
        f"self.{one.function.__name__}"
        for one in comparison.layout.methods.values()
        if one.is_command and one.part is method.part and one.until == method.since
    )
    replaced = f" If it replaces {retired}, name that until then, and afterwards cancel both." if retired else ""
    return f"The command does not exist before that version. Name {condition}.{replaced}"


def _running(comparison: Comparison, method: Method, roots: Container[str]) -> Iterator[FunctionType]:
    """Yield the functions of ``method``'s class that can run while the deployed version is active.

    The search starts at the methods named ``roots``, and follows their calls. It skips a function that reads
    ``self.version``, because that function probably handles both versions.
    """
    layout = comparison.layout
    owner = comparison.layout.cls if method.part is None else type(method.part)
    members: dict[str, Any] = {
        name: value.fget if isinstance(value, property) else value for name, value in inspect.getmembers_static(owner)
    }
    members = {name: value for name, value in members.items() if inspect.isfunction(value) and not is_library(value)}
    tests = {"version", *(name for name, value in members.items() if "version" in _attributes(value))}
    reached = [
        form.function
        for one in layout.methods.values()
        if one.part is method.part and one.name in roots
        for form in one.forms_at(comparison.active)[:1]
    ]
    for function in reached:
        if tests.isdisjoint(names := _attributes(function)):
            yield function
            callable_now = members.keys() - _timer_targets(function)
            called = (members[name] for name in sorted(names & callable_now))
            reached += [one for one in called if one not in reached]


def _attributes(function: FunctionType) -> set[str]:
    instructions = _instructions(as_written(function).__code__)
    return {one.argval for one in instructions if one.opname == "LOAD_ATTR"}


def _timer_targets(function: FunctionType) -> set[str]:
    """Return the names of the methods that a function may pass to ``after``, ``at`` or ``cancel``.

    These are the attributes that it reads without calling them, such as ``expire`` in ``self.at(due, self.expire)``.
    """
    if _TIMER_METHODS.isdisjoint(_attributes(function)):
        return set()
    loads = (one for one in _instructions(as_written(function).__code__) if one.opname == "LOAD_ATTR")
    # The lowest bit of the argument marks the load of a method for a call.
    return {one.argval for one in loads if not (one.arg or 0) & 1}


def _instructions(code: CodeType) -> Iterator[dis.Instruction]:
    for inner in code_objects(code):
        yield from dis.get_instructions(inner)
