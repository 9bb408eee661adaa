"""No source file uses a private name of a dependency or of the standard library."""

import ast
import asyncio
from collections.abc import Iterator

import pytest

from .imports import ROOT, files

PACKAGES = ("replog", "shop_sm", "bench", "examples")
DOCUMENTED = {"_exit", "_replace", "_asdict", "_fields", "_field_defaults", "_make", "_current_frames"}
"""Public despite the underscore: ``os._exit``, ``sys._current_frames`` and the methods of named tuples."""
EXPORTED = {name for name in asyncio.__all__ if name.endswith(("_running_loop", "_enter_task", "_leave_task"))}
"""asyncio exports these for programs that run event loops of their own."""
DOCUMENTED_MODULE = ["_thread"]
"""The standard library documents this module as its low-level threading API."""
KINDS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef, ast.Import, ast.ImportFrom, ast.Attribute, ast.Call)
LOOKUPS = {"getattr", "setattr", "hasattr", "delattr", "attrgetter", "methodcaller", "import_module", "__import__"}


def is_private(name: str) -> bool:
    return name.startswith("_") and not name.endswith("__") and name not in DOCUMENTED | EXPORTED


def nodes_of(source: str) -> list[ast.AST]:
    """Return the nodes that can define or use a name, in one walk of the tree."""
    return [
        node
        for node in ast.walk(ast.parse(source))
        if isinstance(node, KINDS) or (type(node) is ast.Name and type(node.ctx) is ast.Store)
    ]


def defined_names(nodes: list[ast.AST]) -> Iterator[str]:
    """Yield the functions, classes, variables and instance attributes that a module defines."""
    for node in nodes:
        match node:
            case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name) | ast.ClassDef(name=name):
                yield name
            case ast.Name(id=name, ctx=ast.Store()) | ast.Attribute(ast.Name("self"), name, ast.Store()):
                yield name


def private_uses(nodes: list[ast.AST], ours: set[str]) -> Iterator[tuple[int, str]]:
    """Yield the line and the name of each use of a foreign private name.

    A name is foreign if the code reaches it through a foreign import, or if this project defines it nowhere.
    """
    imported = set()
    for node in nodes:
        if isinstance(node, ast.Import) or (isinstance(node, ast.ImportFrom) and not node.level):
            for alias in node.names:
                path = [*(node.module.split(".") if isinstance(node, ast.ImportFrom) else ()), *alias.name.split(".")]
                if path[0] not in PACKAGES:
                    imported.add(alias.asname or alias.name.partition(".")[0])
                    if path != DOCUMENTED_MODULE:
                        yield from ((node.lineno, name) for name in path if is_private(name))
    for node in nodes:
        if isinstance(node, ast.Attribute) and is_private(node.attr):
            if node.attr not in ours or ast.unparse(node).partition(".")[0] in imported:
                yield node.lineno, node.attr
        elif isinstance(node, ast.Call) and getattr(node.func, "attr", getattr(node.func, "id", "")) in LOOKUPS:
            texts = [item.value for item in node.args if isinstance(item, ast.Constant) and isinstance(item.value, str)]
            names = [name for text in texts for name in text.split(".")]
            yield from ((node.lineno, name) for name in names if is_private(name) and name not in ours)


@pytest.mark.slow
def test_no_source_file_uses_a_foreign_private_name() -> None:
    trees = {path.relative_to(ROOT): nodes_of(path.read_text()) for path in files(*PACKAGES)}
    ours = {name for tree in trees.values() for name in defined_names(tree)}
    assert not [f"{path}:{line}: {name}" for path, tree in trees.items() for line, name in private_uses(tree, ours)]


@pytest.mark.parametrize(
    ("source", "is_found"),
    [
        ("import trio._core", True),
        ("from trio._core import run", True),
        ("from trio import _core", True),
        ("import trio as t; t.lowlevel._ours", True),
        ("sys.modules['trio']._core", True),
        ("import trio._thread", True),
        ("import _thread; _thread._count()", True),
        ("self._isLeader()", True),
        ("getattr(manager, '_epoll')", True),
        ("importlib.import_module('anyio._backends')", True),
        ("import os; os._exit(0); client._ours; error.__notes__", False),
    ],
)
def test_the_check_finds_each_kind_of_use(source: str, is_found: bool) -> None:
    assert any(private_uses(nodes_of(source), {"_ours"})) == is_found
