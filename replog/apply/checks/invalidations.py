"""Finds the lines of a module that *invalidate* one of its variables, which shows that the variable mirrors the state.

Such a line calls ``cache_clear()`` on a function, or removes a method's argument from a dict or set. A memo is no
mirror: it evicts keys that are not arguments, clears itself when it is full, or puts back the key that it has removed.
"""

import ast
from collections.abc import Iterator, Mapping, MutableMapping, MutableSequence, MutableSet
from typing import Final, NamedTuple

_REMOVING: Final = ("pop", "discard", "remove", "difference_update")
_STORING: Final = ("add", "setdefault")
type _Branches = dict[ast.If, bool]
"""The ``if`` statements around a node, outermost first, and whether the node is in the body and not in the ``else``."""


class _Change(NamedTuple):
    """An expression that removes or stores ``key``. That is None for ``cache_clear()``."""

    variable: ast.Name
    key: ast.expr | None
    is_removal: bool
    branches: _Branches


def nodes_in[Node: ast.AST](root: ast.AST, kind: type[Node]) -> list[Node]:
    """Return the nodes of one type in a syntax tree."""
    return [node for node in ast.walk(root) if isinstance(node, kind)]


def can_be_invalidated(value: object) -> bool:
    """Return whether a value is a dict, a set or a cached function. Run none of its code."""
    return issubclass(type(value), MutableMapping | MutableSet) or hasattr(type(value), "cache_clear")


def find_invalidations(module: ast.Module, variables: Mapping[str, object]) -> dict[int, str]:
    """Return the name of the variable that each such line invalidates, by line number."""
    containers = {name for name, value in variables.items() if _is_container(value)}
    found = {}
    for function, arguments in _arguments_by_function(module, containers).items():
        changes = list(_changes(function, {}))
        local_names = _local_names(function)
        for change in changes:
            name = change.variable.id
            is_global = name not in local_names and can_be_invalidated(variables.get(name))
            if is_global and change.is_removal and _is_invalidation(change, changes, arguments, containers):
                found[_first_line(change)] = name
    return found


def _is_container(value: object) -> bool:
    return issubclass(type(value), MutableMapping | MutableSet | MutableSequence)


def _is_invalidation(removal: _Change, changes: list[_Change], arguments: set[str], containers: set[str]) -> bool:
    if removal.key is None:  # a memo asks its own ``cache_info()`` whether it is full
        return not any(removal.variable.id in variables_in(branch.test) for branch in removal.branches)
    is_put_back = any(_puts_back(change, removal) for change in changes)
    return _is_derived(removal.key, arguments, containers) and not is_put_back


def _puts_back(change: _Change, removal: _Change) -> bool:
    """Return whether ``change`` stores the key of ``removal``, and one call can run both."""
    if change.is_removal or change.variable.id != removal.variable.id:
        return False
    is_exclusive = any(change.branches.get(branch, side) != side for branch, side in removal.branches.items())
    return _text(change.key) == _text(removal.key) and not is_exclusive


def _first_line(removal: _Change) -> int:
    """Return the removal's line, or that of its ``if key in variable``, because another node may have the key."""
    if removal.branches:
        innermost = next(reversed(removal.branches))
        if _text(innermost.test) == f"{_text(removal.key)} in {removal.variable.id}":
            return innermost.test.lineno
    return removal.variable.lineno


def _changes(node: ast.AST, branches: _Branches) -> Iterator[_Change]:
    match node:
        case ast.Subscript(ast.Name() as variable, key, ast.Del() | ast.Store() as context):
            yield _Change(variable, key, isinstance(context, ast.Del), branches)
        case ast.Call(ast.Attribute(ast.Name() as variable, "cache_clear")):
            yield _Change(variable, None, True, branches)
        case ast.Call(ast.Attribute(ast.Name() as variable, method), [key, *_]) if method in _REMOVING + _STORING:
            yield _Change(variable, key, method in _REMOVING, branches)
    for child in ast.iter_child_nodes(node):
        if isinstance(node, ast.If) and child is not node.test:
            yield from _changes(child, branches | {node: child in node.body})
        else:
            yield from _changes(child, branches)


def _arguments_by_function(module: ast.Module, containers: set[str]) -> dict[ast.FunctionDef, set[str]]:
    """Return for each function the local names that hold a command's arguments, or values computed from them.

    A helper has such names only if the module passes it one of those values. Calls are matched by name.
    """
    functions = nodes_in(module, ast.FunctionDef)
    called = {_callee(node) for node in nodes_in(module, ast.Call)}
    found: dict[ast.FunctionDef, set[str]] = {function: set() for function in functions}
    reached = [function for function in functions if function.name not in called or _is_command(function)]
    for function in reached:
        found[function] = arguments = _derived_names(function, containers)
        for call in nodes_in(function, ast.Call):
            if any(_is_derived(passed, arguments, containers) for passed in (*call.args, *call.keywords)):
                reached += [one for one in functions if one.name == _callee(call) and one not in reached]
    return found


def _is_command(function: ast.FunctionDef) -> bool:
    return function.name == "apply" or any("command" in _text(one) for one in function.decorator_list)


def _callee(call: ast.Call) -> str:
    return getattr(call.func, "attr", "") or getattr(call.func, "id", "")


def _derived_names(function: ast.FunctionDef, containers: set[str]) -> set[str]:
    """Return the function's parameters, and the names to which it assigns something that it computes from them."""
    names = {node.arg for node in nodes_in(function.args, ast.arg)} - {"self"}
    assignments = list(_assignments(function))
    while True:
        derived = [target for target, value in assignments if _is_derived(value, names, containers)]
        more = names.union(*map(_bound_names, derived))
        if more == names:
            return names
        names = more


def _assignments(function: ast.FunctionDef) -> Iterator[tuple[ast.AST, ast.expr]]:
    """Yield each target with the expression that it gets its value from."""
    for node in ast.walk(function):
        match node:
            case ast.Assign(targets, value):
                yield from ((target, value) for target in targets)
            case ast.AnnAssign(target, _, ast.expr() as value) | ast.NamedExpr(target, value):
                yield target, value
            case ast.For(target, value) | ast.comprehension(target, value):
                yield target, value
            case ast.Match(value, cases):
                yield from ((case.pattern, value) for case in cases)


def _is_derived(expression: ast.AST, arguments: set[str], containers: set[str]) -> bool:
    """Return whether an expression uses an argument. What a memo picks from the module's containers is none."""
    names = variables_in(expression)
    return bool(names & arguments) and not names & (containers - arguments)


def _local_names(function: ast.FunctionDef) -> set[str]:
    declared = [node.names for node in nodes_in(function, ast.Global)]
    return _bound_names(function).difference(*declared)


def _bound_names(root: ast.AST) -> set[str]:
    names = set()
    for node in ast.walk(root):
        match node:
            case ast.Name(name, ast.Store()) | ast.arg(name) | ast.MatchAs(name=str(name)) | ast.MatchStar(str(name)):
                names.add(name)
    return names


def variables_in(root: ast.AST) -> set[str]:
    """Return the variables that a piece of code names."""
    return {node.id for node in nodes_in(root, ast.Name)}


def _text(expression: ast.expr | None) -> str:
    return "" if expression is None else ast.unparse(expression)
