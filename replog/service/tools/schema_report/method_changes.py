"""Reports the changes to commands, queries and rejections, with the declarations that keep callers working."""

import difflib
import inspect
import sys
import textwrap
from collections.abc import Mapping
from typing import Any

import attrs

from replog.service.calls.parameter_defaults import as_written
from replog.service.class_members import has_migrated_values
from replog.service.schema.description import INTERNAL, UNTIL, form_for, key_for, serves
from replog.service.schema.facts import REMOVED, Facts, differences, type_at
from replog.service.schema.rejection_finder import rejection_classes
from replog.service.values.lazy_annotations import resolved

from .code_writer import TODO, is_same, mark_if_replaced, pair_by_type
from .comparison import Comparison, Verdict, is_library, summary
from .table_changes import previous_differs
from .unfinished_code import timer_setters


def report_methods(comparison: Comparison, broken: Mapping[str, str]) -> None:
    """Report each method. ``broken`` says for a command why its pending timers would break."""
    old, now, new = (comparison.unreported(one.methods) for one in (comparison.old, comparison.now, comparison.new))
    added = [name for name in new if name not in old and UNTIL not in name]
    gone = [name for name in old if UNTIL not in name and form_for(new, name, comparison.active) is None]
    successors = _successors(gone, added, old, new)
    for name in sorted(old):
        if UNTIL in name:
            _report_older_form(comparison, name, broken)
        else:
            change = _method_change(comparison, name, successors.get(name, name), broken.get(name, ""))
            _report_method(comparison, change)
    for name in added:
        if name not in successors.values():
            _report_added(comparison, name, is_gated=name not in now)


def report_http_callers(comparison: Comparison) -> None:
    """Warn of the changed methods that an HTTP caller can no longer call without naming its version."""
    old = comparison.old.methods
    new = comparison.new.methods
    active = comparison.active
    changed = [
        name
        for name in sorted(old.keys() & new.keys())
        if UNTIL not in name and INTERNAL not in new[name] and "._" not in f".{name}"
        if key_for(new, name, active) != name
        or not serves(new[name], old[name])
        or has_migrated_values(comparison.layout.methods[name], active, comparison.layout.version)
    ]
    if changed and comparison.is_complete:  # only code that can be deployed
        advice = (
            f"After the activation, a request without a version gets 400. If you use the gateway, make its "
            f"callers send the header `Replog-Version: {active}` first."
        )
        comparison.report("warning", "HTTP callers", f"get the new form of {', '.join(changed)}", advice)


def _successors(gone: list[str], added: list[str], old: dict[str, Facts], new: dict[str, Facts]) -> dict[str, str]:
    """Guess the new name of each removed method: one with the same types, or else the only one of its kind."""
    found: dict[str, str] = {}
    free = list(added)
    for needs_same_types in (True, False):
        for name in gone:
            if name in found:
                continue
            group = old[name]["kind"], name.rpartition(".")[0]
            alike = [one for one in free if (new[one]["kind"], one.rpartition(".")[0]) == group]
            if needs_same_types:
                alike = [one for one in alike if serves(new[one], old[name])]
            if alike and (needs_same_types or len(alike) == 1):
                found[name] = difflib.get_close_matches(name, alike, n=1, cutoff=0)[0]
                free.remove(found[name])
    return found


def _propose_keywords(comparison: Comparison, name: str, keywords: str) -> None:
    """Propose to add ``keywords`` to the decorator of the method ``name``."""
    method = comparison.layout.methods[name]
    is_renamed = name.rpartition(".")[2] != method.function.__name__
    present = "..., " if method.since > 1 or method.until or method.internal or is_renamed else ""
    comparison.edit(
        name, "add keywords", f"@replog.{method.kind}({present}{keywords})\ndef {method.function.__name__}(...)"
    )


def _report_added(comparison: Comparison, name: str, *, is_gated: bool) -> None:
    method = comparison.layout.methods[name]
    subject = f"{method.kind} {name}"
    if is_gated or is_library(method.function) or "previous" in comparison.keywords:
        comparison.report("safe", subject, "is new")
    elif _uses_new_type(comparison, name):
        advice = "It uses a type of the new version. since= refuses it until that version is active."
        comparison.report("missing", subject, "is new", advice)
        comparison.require_version()
        _propose_keywords(comparison, name, f"since={comparison.target}")
    else:
        comparison.report("safe", subject, "is new", _new_command_advice(comparison, name) if method.is_command else "")


def _uses_new_type(comparison: Comparison, name: str) -> bool:
    classes = {fact.code.partition(" = ")[0] for fact in comparison.new.methods[name].values()}
    return any(one.annotation in classes for one in comparison.introduced)


def _new_command_advice(comparison: Comparison, name: str) -> str:
    advice = "It runs once the last voter with the deployed code has stopped."
    if setters := timer_setters(comparison, comparison.layout.methods[name], comparison.old.methods):
        advice += f" A rollback is refused while a timer of it is pending, which {' and '.join(setters)} can set."
    return advice


def _report_older_form(comparison: Comparison, key: str, broken: Mapping[str, str]) -> None:
    """Report a deployed ``until=`` method, which serves older clients, if the code has changed or removed it."""
    name, _, until = key.partition(UNTIL)
    old = comparison.old.methods[key]
    now = comparison.now.methods.get(key)
    subject = f"{old['kind'].text} {name} for versions below {until}"
    difference = REMOVED if now is None else summary(old, now)
    if name in broken:
        comparison.report("missing", subject, difference, f"Pending timers call it, {broken[name]}. Restore it.")
    elif comparison.layout.oldest >= int(until) and now is None:
        advice = f"Deploy this only when `replog upgrade status` shows no caller below version {until}."
        comparison.report("warning", subject, difference, advice)
    elif now is None:
        advice = f"Restore it, or refuse those clients with min_version={until} once none of them is left."
        comparison.report("missing", subject, difference, advice)
        comparison.require_min_version(int(until))
    elif not serves(now, old):
        comparison.report("missing", subject, difference, "Its clients cannot change. Restore its types.")


@attrs.frozen(kw_only=True)
class _MethodChange:
    """What the new code does to one deployed method. A form of the method is None if the new code lacks it.

    Attributes:
        successor: The method's name in the new code. It differs from ``name`` after a rename.
        old: The deployed form.
        new: The newest form of ``successor``.
        after_deploy: The form that today's callers reach from the deploy until the activation.
        after_activation: The form that they reach from then on.
        timer_note: A sentence that says why pending timers would break, or "" if none would.
        is_deployable: Whether today's callers keep working until the activation.
        is_served: Whether they keep working after it too, and no timer breaks.
    """

    name: str
    successor: str
    old: Facts
    new: Facts | None
    after_deploy: Facts | None
    after_activation: Facts | None
    difference: str
    timer_note: str
    is_deployable: bool
    is_served: bool

    @property
    def subject(self) -> str:
        return f"{self.old['kind'].text} {self.name}"

    @property
    def verdict(self) -> Verdict:
        """The verdict for a method that is not served."""
        return "warning" if self.is_deployable and not self.timer_note else "missing"


def _method_change(comparison: Comparison, name: str, successor: str, timer_problem: str) -> _MethodChange:
    """Compare the deployed method ``name`` with the forms that its callers would reach in the new code."""
    old = comparison.old.methods[name]
    new = comparison.new.methods.get(successor)
    after_deploy = form_for(comparison.now.methods, name, comparison.active)
    after_activation = form_for(comparison.new.methods, name, comparison.active)

    difference = REMOVED if new is None else summary(old, new)
    if successor != name:
        difference = "; ".join(filter(None, [f"was renamed to {successor}", difference]))
    misconverted = [] if after_activation is None else _misconverted_rows(comparison, old, after_activation)
    if misconverted:
        after_deploy = None  # the form exists, but its callers would get wrong values
        difference = difference or f"uses {misconverted[0]}, which the migration would convert"
    elif not difference and after_deploy is not None:
        difference = summary(old, after_deploy)

    is_deployable = serves(after_deploy, old)
    return _MethodChange(
        name=name,
        successor=successor,
        old=old,
        new=new,
        after_deploy=after_deploy,
        after_activation=after_activation,
        difference=difference,
        timer_note=f"Pending timers call it, {timer_problem}. " if timer_problem else "",
        is_deployable=is_deployable,
        is_served=is_deployable and serves(after_activation, old) and not timer_problem,
    )


def _report_method(comparison: Comparison, change: _MethodChange) -> None:
    """Report a deployed method. The first case that fits says how to keep its clients and timers working."""
    layout = comparison.layout
    name = change.name
    old = change.old
    new = change.new
    is_renamed = change.successor != name
    is_from_library = name in layout.methods and is_library(layout.methods[name].function)
    if is_from_library and not change.timer_note:
        _report_library_method(comparison, change)
    elif change.is_served:
        serving = change.after_activation or old
        is_current = change.after_activation is new
        _report_compatible(comparison, change.subject, change.difference, old, serving, is_current=is_current)
    elif not change.is_deployable and _runs_previous_class(comparison):
        _report_previous_class(comparison, change)
    elif new is None:
        _report_removed(comparison, change)
    elif is_renamed and serves(new, old):
        _report_renamed(comparison, change)
    elif new["kind"] != old["kind"]:
        advice = f"Keep the {change.subject} as it is deployed, and give the {new['kind'].text} another name."
        comparison.report(change.verdict, change.subject, change.difference, change.timer_note + advice)
    elif INTERNAL in new and INTERNAL not in old:
        _report_internal(comparison, name, is_gated=change.is_deployable)
    elif not is_renamed and change.after_deploy is not None and _is_converted(comparison, old, new):
        advice = "The migration's up= and down= also convert its calls."
        comparison.report(change.verdict, change.subject, change.difference, advice)
    else:
        _report_changed_types(comparison, change)


def _runs_previous_class(comparison: Comparison) -> bool:
    """Return whether the class that ``previous=`` names, and not the newest one, runs until the activation."""
    layout = comparison.layout
    return layout.at(comparison.active).cls is not layout.cls


def _report_previous_class(comparison: Comparison, change: _MethodChange) -> None:
    """Report that the class that ``previous=`` names has lost or changed a deployed method."""
    previous = comparison.layout.at(comparison.active).cls
    difference = REMOVED if change.after_deploy is None else summary(change.old, change.after_deploy)
    comparison.report("missing", change.subject, difference, previous_differs(previous))


def _report_library_method(comparison: Comparison, change: _MethodChange) -> None:
    """Warn if the new version refuses the older clients of a method that the user cannot edit, such as a recipe's."""
    layout = comparison.layout
    if has_migrated_values(layout.methods[change.name], comparison.active, layout.version):
        return  # it differs because the type of the part's values does, such as a queue's jobs, which has its own entry
    if change.is_deployable and not change.is_served:
        advice = f"Version {layout.version} refuses older clients."
        comparison.report(change.verdict, change.subject, change.difference, advice)


def _report_removed(comparison: Comparison, change: _MethodChange) -> None:
    advice = (
        f"{change.timer_note}The clients and timers of version {comparison.active} may still call it. Keep it with its "
        f"deployed body, and retire it with until={comparison.target}."
    )
    comparison.report(change.verdict, change.subject, change.difference, advice)
    own_name = change.name.rpartition(".")[2]
    _propose_form(comparison, change.name, own_name, f"return {TODO}  # the deployed body")


def _report_renamed(comparison: Comparison, change: _MethodChange) -> None:
    stored = change.name.rpartition(".")[2]
    advice = (
        f'{change.timer_note}Keep the name for its callers with name="{stored}". If {change.successor} does something '
        f"else, restore {change.name} instead, and retire it with until={comparison.target}."
    )
    comparison.report(change.verdict, change.subject, change.difference, advice)
    _propose_keywords(comparison, change.successor, f'name="{stored}"')


def _report_changed_types(comparison: Comparison, change: _MethodChange) -> None:
    """Propose a second method with the deployed types, which serves the older clients and timers."""
    layout = comparison.layout
    older_form = _propose_older_form(comparison, change.name, change.successor)
    if change.verdict == "warning":
        advice = f"Version {layout.version} refuses the calls of older clients, unless you add {older_form}."
    else:
        advice = f"{change.timer_note}{older_form} keeps serving the clients and timers of version {comparison.active}."
    if layout.methods[change.successor]._constrained:
        advice += " Add the constraints that its parameters had."
    advice += _timer_advice(comparison, change.successor, older_form, change.old)
    comparison.report(change.verdict, change.subject, change.difference, advice)


def _type_of_member(path: str) -> str:
    """Return the path of the enum or union that has a member: ``result`` for ``result == 'A'`` or ``result(int)``."""
    separator = " == " if " == " in path else "("
    return path.rpartition(separator)[0]


def _report_compatible(
    comparison: Comparison, subject: str, difference: str, old: Facts, serving: Facts, *, is_current: bool
) -> None:
    """Report a method whose old callers keep working. ``serving`` is the form that they will reach."""
    members = [path for path in serving if path.startswith("result") and path not in old and path[-1] in "')"]
    if not is_current and difference:
        comparison.report("safe", subject, difference, f"The clients of version {comparison.active} keep their form.")
    elif any(_type_of_member(path) in old for path in members):
        advice = "An older client cannot decode the new member. Upgrade the clients before a result has it."
        comparison.report("warning", subject, difference, advice)
    elif difference:
        comparison.report("safe", subject, difference)


def _report_internal(comparison: Comparison, name: str, *, is_gated: bool) -> None:
    advice = f"No client can call it once version {comparison.target} is active."
    comparison.report("warning" if is_gated else "missing", f"command {name}", "becomes internal", advice)
    if not is_gated:
        comparison.require_version()
        _propose_keywords(comparison, name, f"internal={comparison.target}")


def _converted_rows(comparison: Comparison, old: Facts, new: Facts) -> dict[str, str]:
    """Find the deployed arguments and results whose new class a proposed migration converts. Return it by path."""
    classes = {path: fact.code.partition(" = ")[0] for path, fact in new.items() if path in old}
    return {path: cls for path, cls in classes.items() if cls in comparison.converted_rows}


def _misconverted_rows(comparison: Comparison, old: Facts, new: Facts) -> list[str]:
    """Return the row classes for which a proposed migration would convert this method's values wrongly.

    A migration's ``up`` and ``down`` also convert arguments and results of the new row class. That is wrong where the
    deployed method had another type than the old row, or where the class is a member of a union.
    """
    misconverted = []
    for path, cls in _converted_rows(comparison, old, new).items():
        is_union_member = path.endswith(")")
        if is_union_member or not is_same(type_at(old, path), comparison.converted_rows[cls]):
            misconverted.append(cls)
    return misconverted


def _is_converted(comparison: Comparison, old: Facts, new: Facts) -> bool:
    """Return whether a method has changed only inside row classes that a proposed migration converts.

    Such a method needs no ``until=`` form, because ``up`` and ``down`` convert its calls too.
    """
    inside = tuple(path + step for path in _converted_rows(comparison, old, new) for step in ".[( ")
    return bool(inside) and all(f"{path} ".startswith(inside) for path, _ in differences(old, new))


def _propose_older_form(comparison: Comparison, name: str, successor: str) -> str:
    """Propose a method with the old types that calls the new one. Return its name."""
    old = comparison.old.methods[name]
    new = comparison.new.methods[successor]
    method = comparison.layout.methods[successor]
    writer = comparison.writer(name)
    own_name = name.rpartition(".")[2]
    before = type_at(old, "arguments").parts
    after = type_at(new, "arguments").parts
    pairs = pair_by_type(before, after)
    arguments = []
    for step, part in after.items():
        if earlier := pairs.get(step):
            value = writer.upgrade(earlier[1:], before[earlier], part)
            value = mark_if_replaced(value, (earlier, before[earlier]), (step, part))
        elif part.is_required:
            value = TODO
        else:
            continue
        arguments.append(_argument(method.signature.parameters[step[1:]], value, method.signature))
    call = f"self.{method.function.__name__}({', '.join(arguments)})"
    result = type_at(old, "result")
    converted = "result" if result.kind == "Any" else writer.downgrade("result", type_at(new, "result"), result)
    body = f"return {call}" if converted == "result" else f"result = {call}\nreturn {converted}"
    short_name = f"{own_name}_v{comparison.active}"
    _propose_form(comparison, name, short_name, call if result.kind == "None" else body)
    if successor != name and method.is_command and successor in comparison.now.methods:
        _propose_keywords(comparison, successor, f"since={comparison.target}")
    return short_name


def _propose_form(comparison: Comparison, name: str, function: str, body: str) -> None:
    """Propose a method with the deployed types of ``name``, for the callers of the deployed version."""
    old = comparison.old.methods[name]
    writer = comparison.writer(name)
    own_name = name.rpartition(".")[2]
    parameters = ["self"]
    for step, part in type_at(old, "arguments").parts.items():
        if part.is_required and "*" not in parameters and any(" = " in one for one in parameters):
            parameters.append("*")
        parameters.append(writer.declaration(step, part))
    keywords = []
    if function != own_name:
        keywords.append(f'name="{own_name}"')
    keywords.append(f"until={comparison.target}")
    if INTERNAL in old:
        keywords.append("internal=True")
    comparison.require_version()
    comparison.edit(
        name,
        "add",
        f"@replog.{old['kind'].text}({', '.join(keywords)})\n"
        f"def {function}({', '.join(parameters)}) -> {writer.annotation(type_at(old, 'result'))}:\n"
        + textwrap.indent(body, "    "),
    )


def _argument(parameter: inspect.Parameter, value: str, signature: inspect.Signature) -> str:
    """Return the code that passes ``value`` for a parameter, by keyword if the signature allows that."""
    is_variadic = any(one.kind is one.VAR_POSITIONAL for one in signature.parameters.values())
    match parameter.kind:
        case parameter.VAR_POSITIONAL:
            return f"*{value}"
        case parameter.VAR_KEYWORD:
            return f"**{value}"
        case parameter.POSITIONAL_ONLY:
            return value
        case parameter.POSITIONAL_OR_KEYWORD if is_variadic:
            return value
    return f"{parameter.name}={value}"


def _timer_advice(comparison: Comparison, name: str, short_name: str, old: Facts) -> str:
    """Return advice for the methods that set or cancel the timers of a command whose parameters have changed."""
    method = comparison.layout.methods[name]
    own = method.function.__name__
    members: Any = inspect.getmembers_static(
        type(method.part) if method.part else comparison.layout.cls, inspect.isfunction
    )
    setters = [
        attribute
        for attribute, function in members
        if own in (names := as_written(function).__code__.co_names) and {"after", "at", "cancel"} & set(names)
    ]
    if not setters or not method.is_command or "previous" in comparison.keywords:
        return ""
    arguments = "".join(f", {step[1:]}" for step in type_at(old, "arguments").parts)
    return (
        f" In {' and '.join(setters)}, timers must keep the old form: write self.after(..., self.{short_name}"
        f"{arguments}), and the same in at and cancel. Name self.{own} only where self.version >= {comparison.target}, "
        "and then cancel both."
    )


def report_rejections(comparison: Comparison) -> None:
    """Report the ``Rejected`` classes. A client finds each by its name, and reads its attributes."""
    old = comparison.old.rejections
    new = comparison.new.rejections
    is_versioned = comparison.layout.at(comparison.active) is not comparison.layout
    verdict: Verdict = "warning" if is_versioned else "missing"
    classes = rejection_classes(comparison.layout)
    added = [name for name in new if name not in old]
    for name in sorted(old):
        subject = f"rejection {name}"
        if name in new:
            difference = summary(old[name], new[name])
            if any(differences(old[name], new[name])):
                advice = "Older clients read the old attributes. Keep them, or raise a new class beside this one."
                comparison.report(verdict, subject, difference, advice)
            elif difference:
                comparison.report("safe", subject, difference)
            continue
        alike = [
            one
            for one in added
            if not any(differences(old[name], new[one]))
            if not _is_defined_beside(classes[one], name)
        ]
        if alike:
            added.remove(other := difflib.get_close_matches(name, alike, n=1, cutoff=0)[0])
            advice = f"Older clients catch it by the old name. If {other} is unrelated, keep the class {name}."
            comparison.report(verdict, subject, f"was renamed to {other}", advice)
            comparison.edit_class(classes[other], "add", f'rejection_name = "{name}"')
        else:
            comparison.report("safe", subject, "is no longer raised")
    for name in added:
        comparison.report("safe", f"rejection {name}", "is new", "An older client gets a plain replog.Rejected.")


def _is_defined_beside(cls: type, rejection_name: str) -> bool:
    """Return whether the module of ``cls`` still has a rejection of this name, which was therefore not renamed."""
    values = getattr(sys.modules.get(cls.__module__), "__dict__", {}).values()
    classes = (one for one in map(resolved, list(values)) if isinstance(one, type))
    return any(vars(one).get("rejection_name") == rejection_name for one in classes)
