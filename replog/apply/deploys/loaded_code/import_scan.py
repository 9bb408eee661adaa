"""Finds the modules that a file can import, without running it.

Import statements are found with a pattern, which is far faster than the parser. The pattern may also match text in a
string or a comment, so the fingerprint may cover too much, but never too little.
"""

from __future__ import annotations

import ast
import dis
import importlib.util
import re
import unicodedata
from collections.abc import Iterable
from contextlib import suppress
from types import CodeType
from typing import Final, NamedTuple

from .files import CodeFile, code_of, compile_quietly, nested_code

_SPACE: Final = r"(?:[ \t\f]|\\\n)"
_LINE: Final = r"(?:[^\n;#\\]|\\\n)*"
_STATEMENT: Final = (
    rf"(?=from\b((?:[\w.]|{_SPACE})+?)\bimport\b{_SPACE}*(\((?:[^#)]|#[^\n]*)*+|{_LINE})|import\b({_LINE}))"
)
_ANY_STATEMENT: Final = re.compile(rf"[\n;:]{_SPACE}*+{_STATEMENT}")
_UNINDENTED_STATEMENT: Final = re.compile(rf"\n{_STATEMENT}")

_IMPORTERS: Final = {"import_module": ("importlib",), "__import__": ()}
_LOADERS: Final = {
    "exec": (),
    "exec_module": ("importlib",),
    "load_module": ("importlib", "zipimport", "pkgutil"),
    "entry_points": ("importlib", "importlib_metadata"),
    "run_module": ("runpy",),
    "run_path": ("runpy",),
    "resolve_name": ("pkgutil",),
    "import_string": ("django", "werkzeug"),
}
"""Functions that run code which the source does not name, each with the packages that offer it; none for a builtin."""


class Imports(NamedTuple):
    """What a file imports.

    Attributes:
        names: Absolute module names. ``a.*`` stands for every module in ``a``. A name may also be an attribute of a
            module, because ``from a import b`` does not tell.
        unknown: The name of a function through which the file loads other code, or empty.
    """

    names: frozenset[str]
    unknown: str = ""


def imports_of(file: CodeFile, content: bytes, package: str, *, is_reached: bool) -> Imports:
    """Return the imports of a file that belongs to ``package``. ``unknown`` is complete only if ``is_reached``.

    For a library's source, only the unconditional imports count. The others would add every optional integration.
    """
    if file.path.endswith(".pyc"):
        return _bytecode_imports(file, content, package)
    try:
        source = unicodedata.normalize("NFKC", importlib.util.decode_source(content))  # as Python treats names
    except SyntaxError, UnicodeError, LookupError:  # Python skips invalid bytes in a comment
        source = content.decode("utf-8-sig", errors="replace")
    names: set[str] = set()
    statement = _ANY_STATEMENT if file.is_own else _UNINDENTED_STATEMENT
    for origin, members, modules in statement.findall("\n" + source):
        if origin:
            names.update(_imported(_listed(origin)[0], _listed(members), package))
        else:
            names.update(_listed(modules))
    if not file.is_own:
        return Imports(frozenset(name.removesuffix(".*") for name in names))
    functions = {name for name in _available(names) if name in source and re.search(rf"{name}\b", source)}
    has_path = is_reached and "sys.path" in source
    if not has_path and not (functions if is_reached else functions & _IMPORTERS.keys()):
        return Imports(frozenset(names))
    try:
        tree = compile_quietly(content, ast.PyCF_ONLY_AST)
    except SyntaxError, ValueError:
        return Imports(frozenset(names))
    called = _called_imports(tree, functions, {"__name__": file.module, "__package__": package})
    return Imports(called.names | names, called.unknown or ("sys.path" if has_path and _imports_by_path(tree) else ""))


def _listed(text: str) -> list[str]:
    """Return the names in the text ``a.b as c, d``."""
    items = re.sub(r"#.*|[\\(]", " ", text).split(",")
    return ["".join(re.split(r"\sas\s", item)[0].split()) for item in items]


def _imported(origin: str, members: list[str], package: str) -> list[str]:
    """Return the modules that ``from origin import members`` may import."""
    with suppress(ImportError):
        module = importlib.util.resolve_name(origin, package)
        return [module, *(f"{module}.{member}" for member in members if member)]
    return []


def _available(imported: set[str]) -> set[str]:
    """Return the functions of ``_IMPORTERS`` and ``_LOADERS`` that a file with these imports can call."""
    packages = {name.partition(".")[0] for name in imported}
    members = {name.rpartition(".")[2] for name in imported} & _IMPORTERS.keys()
    offered = (_IMPORTERS | _LOADERS).items()
    return members | {name for name, homes in offered if not homes or not packages.isdisjoint(homes)}


def _bytecode_imports(file: CodeFile, content: bytes, package: str) -> Imports:
    names: set[str] = set()
    used: set[str] = set()
    module = code_of(file.path, content)
    codes: Iterable[CodeType] = ()
    if module:
        codes = nested_code(module) if file.is_own else [module]
    for code in codes:
        used.update(code.co_names)
        if dis.opmap["IMPORT_NAME"] in code.co_code[::2]:
            steps = [step for step in dis.get_instructions(code) if step.opname != "EXTENDED_ARG"]
            for level, members, step in zip(steps, steps[1:], steps[2:], strict=False):
                if step.opname == "IMPORT_NAME":
                    names.update(_imported("." * level.argval + step.argval, list(members.argval or ()), package))
    return Imports(frozenset(names), min(used & _available(names), default="") if file.is_own else "")


def _called_imports(tree: ast.Module, functions: set[str], known: dict[str, str]) -> Imports:
    """Return what the uses of ``functions`` import. ``known`` has the values of ``__name__`` and ``__package__``."""
    nodes = list(ast.walk(tree))
    aliases = {node.asname: node.name for node in nodes if isinstance(node, ast.alias) and node.asname}
    calls = {node.func: node for node in nodes if isinstance(node, ast.Call)}
    names = set()
    unknown = ""
    for node in nodes:
        match node:
            case ast.Name(id=name, ctx=ast.Load()):
                function = aliases.get(name, name)
            case ast.Attribute(value=owner, attr=name) if name != "exec" or ast.unparse(owner) == "builtins":
                function = name
            case _:
                continue
        if function in _IMPORTERS and function in functions and node in calls:
            target = _target(function, calls[node], known)
            names.add(target)
            unknown = unknown or ("" if target else function)
        elif function in functions:
            unknown = unknown or function
    return Imports(frozenset(names - {""}), unknown)


def _target(function: str, call: ast.Call, known: dict[str, str]) -> str:
    """Return what a call of ``import_module`` or ``__import__`` imports, or "" if not even the package is known.

    ``import_module("app.rules")`` gives ``app.rules``. ``import_module(f"app.{name}")`` gives ``app.*``, which stands
    for every module of that package. ``known`` has the values of ``__name__`` and ``__package__``.
    """
    order = ("name", "package") if function == "import_module" else ("name", "globals", "locals", "fromlist", "level")
    arguments = dict(zip(order, call.args, strict=False)) | {one.arg or "": one.value for one in call.keywords}
    name, is_whole = _prefix(arguments.get("name"), known)
    if "level" in arguments and ast.unparse(arguments["level"]) != "0":
        return ""
    if not is_whole:
        name = name[: name.rfind(".") + 1] + "*"
    elif "fromlist" in arguments:
        name += ".*"
    package, is_package_whole = _prefix(arguments.get("package"), known)
    if name == "*":
        return ""
    imported = _imported(name, [], package if is_package_whole else "")
    return next(iter(imported), "")


def _prefix(node: ast.expr | None, known: dict[str, str]) -> tuple[str, bool]:
    """Return the text with which a string expression always starts, and whether that is all of it."""
    match node:
        case ast.Constant(value=str() as text):
            return text, True
        case ast.Name(id=name) if name in known:
            return known[name], True
        case ast.FormattedValue(value=value, conversion=-1, format_spec=None):
            return _prefix(value, known)
        case ast.JoinedStr(values=parts):
            return _joined(parts, known)
        case ast.BinOp(left=left, op=ast.Add(), right=right):
            return _joined([left, right], known)
        case ast.BinOp(left=template, op=ast.Mod()) | ast.Call(func=ast.Attribute(value=template, attr="format")):
            return re.split("[%{]", _prefix(template, known)[0])[0], False
        case _:
            return "", False


def _joined(parts: list[ast.expr], known: dict[str, str]) -> tuple[str, bool]:
    start = ""
    for part in parts:
        text, is_whole = _prefix(part, known)
        start += text
        if not is_whole:
            return start, False
    return start, True


def _imports_by_path(tree: ast.Module) -> bool:
    """Return whether a function uses ``sys.path`` and imports something. The import may then find any file."""
    functions = (node for node in ast.walk(tree) if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef))
    for function in functions:
        uses_path = any(map(_is_import_path, ast.walk(function)))
        if uses_path and any(map(_is_import, ast.walk(function))):
            return True
    return False


def _is_import(node: ast.AST) -> bool:
    return isinstance(node, ast.Import | ast.ImportFrom) or getattr(node, "id", getattr(node, "attr", "")) in _IMPORTERS


def _is_import_path(node: ast.AST) -> bool:
    return isinstance(node, ast.Attribute) and node.attr == "path" and ast.unparse(node) == "sys.path"
