"""The fingerprint of an index: a hash of what its function computes, which is equal in every process (X1).

It covers the function's syntax tree, and the application's helpers, properties and constants that it reaches. Layout,
comments, docstrings, annotations and the names of variables and helpers do not count. A field counts by its stored
name, and a library only by its name.

Both possible errors are tolerated. If the fingerprint changes needlessly, the leader compares the index with its rows
(X3). If it misses a change, the background check finds that later (X6). The first costs less, so doubtful cases count.

An *outline* is the form of code or of a value that is hashed: nested lists and tuples of strings and numbers. It is a
normal form, so ``lambda user: user.email`` and ``attrgetter("email")`` have the same one. The log stores fingerprints,
so a change to any outline makes the leader compare those indexes with their rows.

``_Outliner`` builds it with three groups of methods, which call each other:

- ``_of_value`` outlines a Python object: data by its contents, and a function of the application by its source.
- ``_of_node`` outlines that source. It replaces each constant name with ``_of_value`` of what the name stands for.
- ``_of_attribute`` outlines everything that ``x.name`` may mean, because the class of ``x`` is unknown.
"""

import ast
import enum
import hashlib
import inspect
import re
import sys
from annotationlib import Format
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import date, time, timedelta, tzinfo
from decimal import Decimal
from functools import cached_property, partial, reduce
from operator import attrgetter, itemgetter, methodcaller
from pathlib import PurePath
from types import FunctionType, MappingProxyType, MethodType, ModuleType, SimpleNamespace
from typing import Any, Final, NamedTuple
from uuid import UUID

import attrs

from replog.service.values.lazy_annotations import resolved
from replog.service.values.record_codecs import Record, records_in
from replog.service.values.syntax_trees import FunctionTree, function_tree, is_application_module
from replog.service.values.value_codecs import Shape, parts_of

RECIPE_FINGERPRINT: Final = "recipe-1"
"""Stands for every index of a recipe. Raise its number if one of them gets other entries for existing rows."""

_SCALARS: Final = (type(None), bool, int, float, complex, str, bytes)
_PRINTABLE: Final = (Decimal, UUID, date, time, timedelta, tzinfo, range, slice, PurePath)
"""The classes whose ``str`` has the whole value."""
_LITERALS: Final = (ast.Constant, ast.Tuple, ast.List, ast.Set, ast.Dict, ast.UnaryOp)
_COMPREHENSIONS: Final = (ast.ListComp, ast.SetComp, ast.DictComp, ast.GeneratorExp)
_IGNORED_PARTS: Final = frozenset({"ctx", "annotation", "returns", "type_params", "type_comment", "kind"})
_METHODS: Final = (FunctionType, property, cached_property, staticmethod, classmethod)
_CONSTRUCTORS: Final = ("__new__", "__init__", "__post_init__", "__attrs_post_init__", "model_post_init")
_CONVERSIONS: Final = frozenset({"str", "repr", "format", "bytes", "int", "float", "bool", "len"})
"""The built-in functions that call the special method of the same name."""
_WRITING_METHODS: Final = frozenset({"add", "append", "clear", "extend", "pop", "popitem", "setdefault", "update"})
_UNKNOWN: Final = object()
"""The value of an expression that is not constant."""


class _NoSource(Exception):
    """A function of the application has no source."""


def fingerprint_of(function: Callable[..., Any], key: Shape, row: Shape, *, has_items: bool) -> str | None:
    """Return the fingerprint of an index, or None if its function or one of its helpers has no source."""
    if _module_of(function).startswith("replog.recipes."):
        return RECIPE_FINGERPRINT
    modules = map(_module_of, (function, *row.classes))
    packages = {module.partition(".")[0] for module in modules} - sys.stdlib_module_names
    try:
        outline = _Outliner(packages, key, row).settled_outline(function)
    except Exception:  # also from an object that cannot be inspected, which must not stop a node
        return None
    return _digest((outline, has_items, _tuple_fields([key, row])))


def _digest(outline: object) -> str:
    return hashlib.blake2b(ascii(outline).encode(), digest_size=8).hexdigest()


def _module_of(value: object) -> str:
    """Return the module that defines a function or class. ``functools.wraps`` changes a function's ``__module__``."""
    if isinstance(value, FunctionType):
        return str(value.__globals__.get("__name__"))
    return str(getattr(value, "__module__", ""))


def _tuple_fields(shapes: Iterable[Shape]) -> list[list[str]]:
    """Return the fields of the named tuples among some shapes. Their order is part of an indexed value."""
    records = (shape for shape in shapes if isinstance(shape, Record) and issubclass(shape.classes[0], tuple))
    return [[field.name for field in record.fields] for record in records]


class _Scope(NamedTuple):
    """What the names in a function mean.

    Attributes:
        variables: The local variables. Each counts by its position, and a later one hides an earlier one.
        values: The values of the global, enclosed and imported names.
    """

    variables: list[str]
    values: Mapping[str, Any]

    def entered(self, node: ast.AST) -> _Scope:
        """Return the scope inside a function or comprehension."""
        return _Scope([*self.variables, *dict.fromkeys(_bound_names(node))], self.values)

    def number(self, name: str) -> int:
        """Return the position of the innermost variable of this name, which stands for the name in an outline."""
        return max(position for position, variable in enumerate(self.variables) if variable == name)


class _Outliner:
    """Turns an index function, and everything that it reaches, into an outline.

    The class of ``row`` in ``row.total`` is unknown, so the attribute stands for that member of each known class.
    """

    def __init__(self, packages: set[str], key: Shape, row: Shape) -> None:
        self._packages = packages
        self._stored_classes = [*shape.classes for shape in parts_of(key, row)]
        self._fields: dict[str, set[str]] = defaultdict(set)
        """The outlines of the stored fields that an attribute may mean."""
        self._computed: set[str] = set()
        """The fields that a constructor computes."""
        for record in records_in(key, row):
            self._computed.update(field.name for field in record.unstored_fields)
            for field in record.fields:
                self._fields[field.attribute].add(ascii((field.name, _tuple_fields(field.shape.walk()))))
        self._classes = dict.fromkeys(self._stored_classes)
        """The stored classes, and the application's classes that the code reaches."""
        self._read: set[str] = set()
        """The attributes that the code reads. Others, such as a host name among the settings, do not count."""
        self._written: set[str] = set()
        """The variables and attributes that the code changes, such as a cache. Their values do not count."""
        self._digests: dict[int, tuple[str, object]] = {}
        """The digest of each object by its id. The object is kept, so that its id is not reused."""

    def settled_outline(self, function: object) -> object:
        """Outline a function again and again, until a pass meets no new class, attribute or written variable.

        One pass is not enough. It may outline a settings object before it meets the helper that reads its ``limit``.
        """
        while True:
            known_before = len(self._classes), len(self._read)
            written_before = len(self._written)
            self._digests.clear()
            outline = self._of_value(function)
            if len(self._written) > written_before:  # forget what the contents of a cache have led to
                self._classes = dict.fromkeys(self._stored_classes)
                self._read.clear()
            elif (len(self._classes), len(self._read)) == known_before:
                return outline

    def _is_own(self, definition: object) -> bool:
        """Return whether a function or class belongs to the application, and not to a library."""
        return is_application_module(_module_of(definition), self._packages)

    # --- values ---

    def _of_value(self, value: Any) -> object:
        """Outline a scalar as its text, and any other value as the digest of its outline, once in each pass."""
        if type(value) in _SCALARS:
            return ascii(value)
        if id(value) not in self._digests:
            self._digests[id(value)] = "recursion", value  # what a value gets for itself, if it contains itself
            self._digests[id(value)] = _digest(self._of_data(value)), value
        return self._digests[id(value)][0]

    def _of_data(self, value: Any) -> object:
        """Outline a container or a standard value by its contents. Pass anything else on to ``_of_code``."""
        match value:
            case enum.Enum():
                return self._of_value(value.value), self._of_object(value)
            case re.Pattern():
                return value.pattern, value.flags
            case tuple() if hasattr(value, "_fields"):
                return value._fields, self._of_value(tuple(value)), self._of_object(value)
            case tuple() | list():
                return "sequence", list(map(self._of_value, value))
            case set() | frozenset():
                return "set", sorted(map(ascii, map(self._of_value, list(value))))
            case defaultdict():  # reading it adds items
                return "defaultdict", self._of_value(value.default_factory)
            case dict() | frozendict() | MappingProxyType():
                return "dict", sorted(map(ascii, map(self._of_value, list(value.items()))))
            case _ if isinstance(value, _SCALARS + _PRINTABLE):
                return type(value).__name__, re.sub(" at 0x[0-9a-fA-F]+", "", str(value))
        return self._of_code(value)

    def _of_code(self, value: Any) -> object:
        """Return what a function, class, module or other object contributes to the fingerprint."""
        match value:
            case FunctionType() if self._is_own(value):
                return self._of_function(value)
            case attrgetter():
                return self._of_attribute_getter(value)
            case itemgetter():
                return "itemgetter", self._of_value(value.__reduce__()[1])
            case methodcaller():
                reduced: Any = value.__reduce__()
                maker, arguments = reduced
                name = maker.args[0] if isinstance(maker, partial) else arguments[0]  # it is one if there are keywords
                return self._of_value((maker, arguments)), self._of_attribute(name)
            case partial():
                return self._of_value((value.func, value.args, value.keywords))
            case property():
                return self._of_data(value.fget)
            case cached_property():
                return self._of_data(value.func)
            case MethodType():
                return self._of_value((value.__func__, value.__self__))
            case ModuleType():
                return "module", value.__name__
            case enum.EnumType():
                return "enum", self._of_value(list(value.__members__.items()))
            case type():
                if self._is_own(value):
                    self._classes.setdefault(value)
                return "class", value.__name__
        if isinstance(value, classmethod) or (callable(value) and hasattr(value, "__wrapped__")):
            return self._of_data(value.__wrapped__)
        if inspect.isroutine(value):  # of a library
            owner = getattr(value, "__self__", None)
            name = getattr(value, "__qualname__", "")
            return name, None if isinstance(owner, ModuleType) else self._of_value(owner)
        return self._of_object(value)

    def _of_object(self, value: object) -> object:
        """Outline an object of the application by the attributes that the code reads, and any other by its class."""
        cls = type(value)
        if not self._has_own_attributes(value):
            return "object", cls.__name__
        self._classes.setdefault(cls)
        attributes = ((name, _attribute_of(value, name)) for name in sorted(self._read - self._written))
        known = [(name, self._of_value(one)) for name, one in attributes if one is not _UNKNOWN]
        return known, self._of_methods(cls, ["__call__"])

    def _has_own_attributes(self, value: object) -> bool:
        return self._is_own(type(value)) or type(value) is SimpleNamespace

    def _of_methods(self, cls: type, names: Iterable[str]) -> list[object]:
        """Outline those methods of a class that the application has written, and no library has generated."""
        methods = (inspect.unwrap(vars(base)[name]) for name in names for base in cls.__mro__ if name in vars(base))
        return [self._of_value(one) for one in methods if _has_source_file(one) and self._is_own(one)]

    def _of_attribute(self, name: str) -> object:
        """Outline the stored fields, methods, properties and class constants that an attribute may mean."""
        self._read.add(name)
        members = self._members_named(name)
        is_ambiguous = len(members) > 1  # only then does the name of a member's class count
        outlines = [(owner if is_ambiguous else "", self._of_value(member)) for owner, member in members]
        if name in self._computed:
            outlines += [("", self._of_methods(cls, _CONSTRUCTORS)) for cls in self._stored_classes]
        # A field counts by its stored name, a helper method by no name, and any other attribute by its own.
        is_helper = bool(members) and all(isinstance(member, _METHODS) for _, member in members)
        names = self._fields.get(name, [] if is_helper else [name])
        return sorted(names), sorted(outlines, key=ascii)

    def _members_named(self, name: str) -> list[tuple[str, object]]:
        """Return the known classes' methods, properties and constants of this name, each with its class's name."""
        if name in self._written:
            return []
        members = []
        with_bases = [*known.__mro__ for known in self._classes]
        for cls in dict.fromkeys(with_bases):
            member = _member_of(cls, name)
            is_field_default = name in self._fields and not isinstance(member, _METHODS)
            is_generated = name.startswith("__") and not _has_source_file(member)
            if self._is_own(cls) and not (member is _UNKNOWN or is_field_default or is_generated):
                members.append((cls.__name__, member))
        return members

    # --- functions ---

    def _of_attribute_getter(self, getter: attrgetter[Any]) -> object:
        """Outline an ``attrgetter`` as the lambda that does the same."""
        paths: Any = getter.__reduce__()[1]
        row: ast.expr = ast.Name("row")
        items: list[ast.expr] = [reduce(ast.Attribute, path.split("."), row) for path in paths]
        tree = ast.Lambda(ast.arguments(args=[ast.arg("row")]), items[0] if len(items) == 1 else ast.Tuple(items))
        return [], self._of_definition(tree, _Scope([], {}))

    def _of_function(self, function: FunctionType) -> object:
        """Outline the defaults and the source of a function of the application, and note what it writes."""
        tree = function_tree(function)
        if tree is None:
            raise _NoSource
        values = _values_for(function, tree)
        parameters = inspect.signature(function, follow_wrapped=False, annotation_format=Format.STRING).parameters
        defaults = {name: one.default for name, one in parameters.items() if one.default is not one.empty}
        self._written.update(_written_names(tree, {*values, *defaults}))
        constants = [self._of_value(None if name in self._written else value) for name, value in defaults.items()]
        return constants, self._of_definition(tree, _Scope([], values))

    def _of_definition(self, tree: FunctionTree, outer: _Scope) -> object:
        """Outline parameters and a body. A lambda equals the ``def`` that returns its expression."""
        body = [ast.Return(tree.body)] if isinstance(tree, ast.Lambda) else tree.body
        return _parameter_kinds(tree.args), self._of_node(body, outer.entered(tree))

    def _of_node(self, node: Any, scope: _Scope) -> object:
        """Return what a syntax tree contributes to the fingerprint. Its local variables are numbered."""
        if isinstance(node, list):
            return [self._of_node(one, scope) for one in node if not _has_no_effect(one)]
        if not isinstance(node, ast.AST):
            return node
        if (value := self._constant(node, scope)) is not _UNKNOWN:
            return self._of_value(value)
        if isinstance(node, _COMPREHENSIONS):
            scope = scope.entered(node)
        inner = partial(self._of_node, scope=scope)
        match node:
            case ast.Name(name) if name in scope.variables:
                return scope.number(name)
            case ast.Name(name) if name in _CONVERSIONS:
                return name, self._of_attribute(f"__{name}__")
            case ast.Name(name):
                return "variable" if name in self._written else name
            case ast.Attribute(owner, name):
                return inner(owner), self._of_attribute(name), self._of_context(owner, name, scope)
            case ast.Call(ast.Name("getattr"), [owner, name]) if isinstance(text := self._constant(name, scope), str):
                return inner(ast.Attribute(owner, text))
            case ast.AnnAssign(target, _, ast.expr() as assigned):
                return inner(ast.Assign([target], assigned))
            case ast.Lambda(args=arguments) | ast.FunctionDef(args=arguments):
                return inner([*arguments.defaults, *arguments.kw_defaults]), self._of_definition(node, scope)
        parts = [(name, inner(part)) for name, part in _parts(node, scope)]
        return type(node).__name__, parts, self._of_implicit_code(node, scope)

    def _of_context(self, owner: ast.expr, name: str, scope: _Scope) -> object:
        """Outline what else an attribute's value depends on: the order of a dict, or the names of an enum."""
        if name in ("items", "keys", "values"):
            return self._of_order(owner, scope)
        if name == "name" and not (name in self._fields and isinstance(owner, ast.Name)):
            return [self._of_value(cls) for cls in self._stored_classes if isinstance(cls, enum.EnumType)]
        return []

    def _of_order(self, node: ast.expr, scope: _Scope) -> object:
        """Outline the order of a constant dict, which counts only if the code iterates over it."""
        value = self._constant(node, scope)
        return self._of_value(list(value)) if type(value) in (dict, frozendict, MappingProxyType) else []

    def _of_implicit_code(self, node: ast.AST, scope: _Scope) -> object:
        """Outline what a node depends on without naming it."""
        match node:
            case ast.For(iter=items) | ast.comprehension(iter=items):
                return self._of_order(items, scope)
            case ast.FormattedValue():
                return [self._of_attribute(name) for name in ("__format__", "__str__")]
            case ast.MatchClass(kwd_attrs=names):
                return list(map(self._of_attribute, names))
            case ast.Call(callee) if isinstance(cls := self._constant(callee, scope), type) and self._is_own(cls):
                return getattr(cls, "__match_args__", ()), self._of_methods(cls, _CONSTRUCTORS)
        return []

    def _constant(self, node: ast.AST, scope: _Scope) -> Any:
        """Return the value of a literal, or of a name such as ``settings.LIMIT``. Otherwise return ``_UNKNOWN``."""
        match node:
            case ast.Name(name) if name not in scope.variables and name not in self._written:
                return resolved(scope.values.get(name, _UNKNOWN))
            case ast.Attribute(owner, name) if name not in self._written:
                return self._constant_attribute(self._constant(owner, scope), name)
            case _ if isinstance(node, _LITERALS):
                with suppress(ValueError, TypeError):
                    return ast.literal_eval(node)
        return _UNKNOWN

    def _constant_attribute(self, owner: object, name: str) -> Any:
        """Return a module's variable, an enum's member or an attribute of the application's object, or ``_UNKNOWN``."""
        match owner:
            case ModuleType():
                return getattr(owner, name, _UNKNOWN)
            case enum.EnumType():
                return owner.__members__.get(name, _UNKNOWN)
            case _ if self._has_own_attributes(owner):
                return _attribute_of(owner, name)
        return _UNKNOWN


def _has_source_file(function: Any) -> bool:
    """Return whether a function comes from a file. A generated one has a file name such as ``<string>``."""
    function = inspect.unwrap(function)
    return isinstance(function, FunctionType) and not function.__code__.co_filename.startswith("<")


def _member_of(cls: type, name: str) -> object:
    """Return what the body of a class defines, or ``_UNKNOWN``. The members of an enum may each have a value."""
    if isinstance(cls, enum.EnumType) and name not in vars(cls):
        members: Iterable[enum.Enum] = cls.__members__.values()
        return [(one.value, vars(one)[name]) for one in members if name in vars(one)] or _UNKNOWN
    return _cached_slots(cls).get(name) or vars(cls).get(name, _UNKNOWN)


def _attribute_of(owner: object, name: str) -> Any:
    """Return the value that an object holds in an attribute, or ``_UNKNOWN``. This runs no property."""
    member = inspect.getattr_static(type(owner), name, None)
    if inspect.ismemberdescriptor(member):
        is_cached = name in _cached_slots(type(owner))
        return _UNKNOWN if is_cached else getattr(owner, name, _UNKNOWN)
    if isinstance(member, _METHODS):  # a cached property has a value only after its first use
        return _UNKNOWN
    return getattr(owner, "__dict__", {}).get(name, _UNKNOWN)


def _cached_slots(cls: type) -> Mapping[str, FunctionType]:
    """Return the cached properties of an attrs class with slots. attrs replaces each one with a slot."""
    defaults = getattr(vars(cls).get("__getattr__"), "__defaults__", None) or [None]
    return defaults[0] if attrs.has(cls) and isinstance(defaults[0], dict) else {}


def _values_for(function: FunctionType, tree: FunctionTree) -> dict[str, Any]:
    """Return the values of a function's global and enclosed variables, and of the names that it imports."""
    values = dict(function.__globals__)
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # the variable is not assigned
            values[name] = cell.cell_contents
    for node in ast.walk(tree):
        if isinstance(node, ast.Import | ast.ImportFrom):
            with suppress(ImportError):
                exec(compile(ast.Module([node]), "<import>", "exec"), function.__globals__, values)
    return values


def _written_names(tree: FunctionTree, shared: set[str]) -> Iterator[str]:
    """Yield the attributes, and the variables among ``shared``, that a function changes for its later calls."""
    if getattr(tree, "name", "") in _CONSTRUCTORS:
        return
    for node in ast.walk(tree):
        if isinstance(node, ast.Global | ast.Nonlocal):
            yield from node.names
        match _changed_by(node):
            case ast.Attribute(attr=name):
                yield name
            case ast.Name(name) if name in shared:
                yield name


def _changed_by(node: ast.AST) -> ast.expr | None:
    """Return the attribute that a node assigns, or the container that it changes in place, or None."""
    match node:
        case ast.Attribute(ctx=ast.Store()):
            return node
        case ast.Subscript(container, ctx=ast.Store() | ast.Del()):
            return container
        case ast.Call(ast.Attribute(container, method)) if method in _WRITING_METHODS:
            return container
    return None


def _bound_names(parent: ast.AST) -> Iterator[str]:
    """Yield the variables of a function or comprehension in the order of the source, without those of nested ones."""
    for node in ast.iter_child_nodes(parent):
        match node:
            case ast.Name(name, ast.Store()) | ast.arg(name) | ast.FunctionDef(name):
                yield name
            case ast.MatchAs(name=str(name)) | ast.MatchStar(str(name)) | ast.ExceptHandler(name=str(name)):
                yield name
        if not isinstance(node, (ast.FunctionDef, ast.Lambda, *_COMPREHENSIONS)):
            yield from _bound_names(node)


def _parameter_kinds(arguments: ast.arguments) -> tuple[int, bool, int, bool]:
    positional = len(arguments.posonlyargs) + len(arguments.args)
    return positional, arguments.vararg is not None, len(arguments.kwonlyargs), arguments.kwarg is not None


def _has_no_effect(node: object) -> bool:
    """Return whether a statement is a docstring, ``pass``, an annotation, or an import that ``_values_for`` has run."""
    match node:
        case ast.Expr(ast.Constant()) | ast.Pass() | ast.AnnAssign(value=None) | ast.Import() | ast.ImportFrom():
            return True
    return False


def _parts(node: ast.AST, scope: _Scope) -> Iterator[tuple[str, object]]:
    """Yield the parts of a node that count. An empty one does not, because a later Python may add it."""
    for name, part in ast.iter_fields(node):
        if name == "name" and part in scope.variables:  # as in ``except KeyError as error``
            yield name, scope.number(part)
        elif name not in _IGNORED_PARTS and part not in (None, []):
            yield name, part
