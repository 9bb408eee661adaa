"""Finds the fields whose class gives them another value in each process, such as ``created = datetime.now()``.

Such a value looks like any constant, so this module reads the source of the class. It follows the variables, functions
and classes of the application, and runs none of them. A class without source has no such field.
"""

import ast
import inspect
import sys
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import lru_cache
from importlib.util import resolve_name
from pathlib import Path
from types import FunctionType, ModuleType
from typing import Any, Final, NamedTuple, TypeIs

from .lazy_annotations import annotating_class, resolved
from .record_kinds import ABSENT, declared_fields, is_record
from .syntax_trees import is_application_module, parse

_CLOCKS: Final = ("now", "utcnow", "today", "time_ns", "monotonic", "monotonic_ns", "perf_counter")
_IDS: Final = ("uuid1", "uuid4", "uuid6", "uuid7", "uuid8", "getnode", "getpid", "gethostname", "getfqdn")
_RANDOM: Final = ("random", "randint", "randrange", "uniform", "choice", "choices", "sample", "getrandbits")
_SECRETS: Final = ("urandom", "randbytes", "randbits", "randbelow", "token_bytes", "token_hex", "token_urlsafe")
_VARYING_CALLS: Final = frozenset({*_CLOCKS, *_IDS, *_RANDOM, *_SECRETS})
"""The names of the functions that give another result in each process, whichever library has them."""
_CLOCKS_BY_DEFAULT: Final[dict[object, int]] = {
    time.time: 1,
    time.gmtime: 1,
    time.localtime: 1,
    time.ctime: 1,
    time.strftime: 2,
}
"""The functions that read the clock if they get fewer than this many arguments."""
_FIELD_FUNCTIONS: Final = ("field", "Field", "ib", "attrib")
_CONSTRUCTORS: Final = ("__init__", "__post_init__", "__attrs_post_init__")
_NAMED: Final = (ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef)
_BLOCKS: Final = (ast.If, ast.Try, ast.ExceptHandler, ast.With)

type _Definition = ast.Module | ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef


class _Scope(NamedTuple):
    """The statements of a module, or of a class or function in it."""

    module: ModuleType
    statements: list[ast.AST]


@lru_cache(maxsize=4096)
def has_varying_default(cls: type, name: str) -> bool:
    """Return whether the default of a field, or the result of its factory, differs between processes."""
    return _Search(cls).default_varies(cls, name)


def has_varying_declaration(cls: type) -> bool:
    """Return whether a value in a ``Stored`` or ``dropped`` of a class differs between processes."""
    module, definitions = _definitions_of(cls)
    calls = (node for one in definitions for node in ast.walk(one) if isinstance(node, ast.Call))
    declarations = (call for call in calls if _name_of(call.func) in ("Stored", "dropped"))
    return _Search(cls).any_varies(_Scope(module, []), declarations)


def varying_parameters(function: Any) -> set[str]:
    """Return the parameters of a function whose defaults differ between processes."""
    if not _Search(function).is_application(function):
        return set()
    module, definitions = _definitions_of(function)
    defaults: list[tuple[ast.arg, ast.expr | None]] = []
    for arguments in (one.args for one in definitions if isinstance(one, ast.FunctionDef)):
        positional = reversed([*arguments.posonlyargs, *arguments.args])
        defaults += zip(positional, reversed(arguments.defaults), strict=False)
        defaults += zip(arguments.kwonlyargs, arguments.kw_defaults, strict=True)
    scope = _Scope(module, [])
    return {one.arg for one, value in defaults if value and _Search(function).any_varies(scope, _default_in(value))}


class ConstructorValue(NamedTuple):
    """What the constructor of a class assigns to a field with ``init=False``.

    Attributes:
        varies: Whether it is the time or a random value, and depends on no other field.
        constant: The value if it is a literal, and otherwise ``ABSENT``.
    """

    varies: bool = False
    constant: Any = ABSENT


@lru_cache(maxsize=1024)
def constructor_value(cls: type, name: str) -> ConstructorValue:
    """Describe what a ``__post_init__``, or a default that takes ``self``, assigns to a field."""
    search = _Search(cls)
    for owner in cls.__mro__:
        for scope, value in _assignments_to_field(owner, name) if search.is_application(owner) else ():
            inputs = _with_local_variables(scope, value)
            if any(_name_of(node) == "self" for one in inputs for node in ast.walk(one)):
                return ConstructorValue()
            with suppress(ValueError, TypeError):
                return ConstructorValue(constant=ast.literal_eval(value))
            return ConstructorValue(varies=search.any_varies(scope, inputs))
    return ConstructorValue()


class _Search:
    """Follows the names in expressions through the code of the application that has ``definition``."""

    def __init__(self, definition: Any) -> None:
        self._package = definition.__module__.partition(".")[0]
        self._seen: set[ast.AST] = set()

    def is_application(self, definition: Any) -> bool:
        """Return whether a module, class or function is neither in the standard library nor in another library."""
        name = definition.__name__ if isinstance(definition, ModuleType) else str(definition.__module__)
        return is_application_module(name, [self._package])

    def default_varies(self, cls: type, name: str) -> bool:
        owner = annotating_class(cls, name)
        if not self.is_application(owner):
            return False
        scope = _scope_of(owner)
        return self.any_varies(scope, _defaults(scope, name))

    def any_varies(self, scope: _Scope, nodes: Iterable[ast.AST]) -> bool:
        return any(self._varies(scope, node) for node in nodes)

    def _varies(self, scope: _Scope, node: ast.AST) -> bool:
        if node in self._seen:
            return False
        self._seen.add(node)
        match node:
            case ast.Call() if self._call_varies(scope, node):
                return True
            case ast.Name(name, ast.Load()):
                return self.any_varies(scope, _values_of(scope, name)) or self._member_varies(scope.module, name)
            case ast.Attribute(value, name):
                owner = _object_of(scope.module, value)
                if isinstance(owner, (ModuleType, type)):
                    return self._member_varies(owner, name)
                if is_record(type(owner)) and isinstance(getattr(owner, name, None), (int, str)):
                    return self.default_varies(type(owner), name)  # one setting, whatever the other settings are
        return self.any_varies(scope, ast.iter_child_nodes(node))

    def _call_varies(self, scope: _Scope, call: ast.Call) -> bool:
        if _name_of(call.func) == "Factory" and call.args:
            return self._varies(scope, ast.Call(call.args[0]))
        callee = inspect.unwrap(_object_of(scope.module, call.func))
        if inspect.ismethod(callee):
            callee = callee.__func__
        if isinstance(callee, type) and self.is_application(callee):
            passed = {keyword.arg for keyword in call.keywords}
            omitted = (field.name for field in declared_fields(callee)[len(call.args) :] if field.alias not in passed)
            return any(self.default_varies(callee, name) for name in omitted)
        if isinstance(callee, FunctionType) and self.is_application(callee) and callee.__name__ != "<lambda>":
            body = _scope_of(callee)
            return self.any_varies(body, body.statements)
        if inspect.isbuiltin(callee) and len(call.args) < _CLOCKS_BY_DEFAULT.get(callee, 0):
            return True
        return getattr(callee, "__name__", _name_of(call.func)) in _VARYING_CALLS

    def _member_varies(self, owner: ModuleType | type, name: str) -> bool:
        """Return whether a variable of a module or class varies. The module may have imported it from another."""
        if not self.is_application(owner):
            return False
        scope = _scope_of(owner)
        imports = (one for one in scope.statements if isinstance(one, ast.ImportFrom))
        for statement, imported in ((one, imported) for one in imports for imported in one.names):
            if (imported.asname or imported.name) == name and imported not in self._seen:
                self._seen.add(imported)
                with suppress(ImportError, KeyError):  # the module has caught that import's failure
                    path = resolve_name("." * statement.level + (statement.module or ""), scope.module.__package__)
                    return self._member_varies(sys.modules[path], imported.name)
        return self.any_varies(scope, _values_of(scope, name))


def _definitions_of(definition: Any) -> tuple[ModuleType, list[_Definition]]:
    """Return the module of a module, class or function, and the nodes that define its name. Without source, none do."""
    is_module = isinstance(definition, ModuleType)
    module = definition if is_module else sys.modules.get(definition.__module__, sys)
    try:
        found: list[_Definition] = [parse(_source_of(module))]
    except OSError, SyntaxError:
        return module, []
    for name in [] if is_module else definition.__qualname__.replace(".<locals>", "").split("."):
        found = [one for one in _statements_in(found) if isinstance(one, _NAMED) and one.name == name]
    return module, found


def _source_of(module: ModuleType) -> bytes:
    """Read the file of a module through its loader, which also knows a zip archive. A module may have no file."""
    file = getattr(module, "__file__", None)
    spec = getattr(module, "__spec__", None)
    get_data = getattr(getattr(spec, "loader", None), "get_data", None)
    if file is None:
        return b""
    return Path(file).read_bytes() if get_data is None else bytes(get_data(file))


def _scope_of(definition: Any) -> _Scope:
    """Return the body of a module, class or function."""
    module, definitions = _definitions_of(definition)
    return _Scope(module, _statements_in(definitions))


def _statements_in(definitions: Iterable[_Definition]) -> list[ast.AST]:
    return [*_flat(one.body) for one in definitions]


def _flat(nodes: Iterable[ast.AST]) -> list[ast.AST]:
    """Return some statements, with the contents of each ``if``, ``try`` and ``with`` in its place."""
    found = []
    for node in nodes:
        found += _flat(ast.iter_child_nodes(node)) if isinstance(node, _BLOCKS) else [node]
    return found


def _name_of(node: ast.AST) -> str:
    """Return the last word of a name such as ``datetime.now``, or "" for any other node."""
    match node:
        case ast.Name(name) | ast.Attribute(_, name):
            return name
    return ""


def _object_of(module: ModuleType, node: ast.AST) -> Any:
    """Return what a name such as ``uuid.uuid4`` stands for in a module, or None."""
    match node:
        case ast.Name(name):
            return resolved(vars(module).get(name))
        case ast.Attribute(value, name) if isinstance(owner := _object_of(module, value), (ModuleType, type)):
            return getattr(owner, name, None)
    return None


def _values_of(scope: _Scope, name: str) -> Iterator[ast.expr]:
    """Yield the expressions that a scope assigns to a variable."""
    for statement in scope.statements:
        match statement:
            case ast.Assign(targets, value) if any(_binds(target, name) for target in targets):
                yield value
            case ast.AnnAssign(target, _, ast.expr() as value) if _binds(target, name):
                yield value


def _binds(target: ast.expr, name: str) -> bool:
    items = target.elts if isinstance(target, ast.Tuple) else [target]
    return any(isinstance(item, ast.Name) and item.id == name for item in items)


def _defaults(scope: _Scope, name: str) -> Iterator[ast.expr]:
    """Yield the expressions for the default of a field."""
    values = list(_values_of(scope, name))
    for statement in scope.statements:
        if isinstance(statement, ast.AnnAssign) and _binds(statement.target, name):
            values += [node for node in ast.walk(statement.annotation) if _is_field_call(node)]
    for value in values:
        yield from _default_in(value)


def _default_in(value: ast.expr) -> Iterator[ast.expr]:
    """Yield a default, or the default and the call of the factory in ``field(...)``, without its other settings."""
    if not _is_field_call(value):
        yield value
        return
    yield from value.args[:1]
    for keyword in value.keywords:
        match keyword.arg:
            case "default":
                yield keyword.value
            case "default_factory" | "factory":
                yield ast.Call(keyword.value)


def _is_field_call(node: ast.AST) -> TypeIs[ast.Call]:
    return isinstance(node, ast.Call) and _name_of(node.func) in _FIELD_FUNCTIONS


def _assignments_to_field(cls: type, name: str) -> Iterator[tuple[_Scope, ast.expr]]:
    """Yield the expressions from which the code in the body of a class initializes a field, the last one first."""
    scope = _scope_of(cls)
    for method in scope.statements:
        if isinstance(method, ast.FunctionDef):
            is_default = f"{name}.default" in map(ast.unparse, method.decorator_list)  # of attrs
            body = _Scope(scope.module, _flat(method.body))
            for statement in reversed(body.statements):
                match statement:
                    case ast.Return(ast.expr() as value) if is_default:
                        yield body, value
                    # The second form is that of ``object.__setattr__(self, "id", value)``.
                    case ast.Assign([ast.Attribute(_, target)], value) | ast.Expr(
                        ast.Call(_, [*_, ast.Constant(target), value])
                    ) if target == name and method.name in _CONSTRUCTORS:
                        yield body, value
    yield from ((scope, value) for value in _defaults(scope, name))


def _with_local_variables(scope: _Scope, value: ast.expr) -> list[ast.expr]:
    """Return an expression, and those of the variables of its scope that it depends on."""
    found = [value]
    for one in found:
        for node in ast.walk(one):
            if isinstance(node, ast.Name):
                found += [assigned for assigned in _values_of(scope, node.id) if assigned not in found]
    return found
