"""Finds the source of the application's functions, and tells the application from its libraries."""

import ast
import linecache
import sys
from collections.abc import Collection
from functools import lru_cache
from types import CodeType, FunctionType

from .code_objects import code_objects

type FunctionTree = ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda

parse = lru_cache(maxsize=16)(ast.parse)


def is_application_module(name: str, packages: Collection[str]) -> bool:
    """Return whether a module is neither in the standard library nor in another library.

    ``packages`` are known to be the application's, even if they are installed.
    """
    package = name.partition(".")[0]
    if package == "replog":
        return False
    if package in packages:
        return True
    file = getattr(sys.modules.get(name), "__file__", None) or ""
    return package not in sys.stdlib_module_names and "-packages" not in file


def function_tree(function: FunctionType) -> FunctionTree | None:
    """Return the syntax tree of a function, or None if it has no source.

    A deploy may have replaced the file since its import. The source therefore counts only if it compiles to the code
    that the function has.
    """
    code = function.__code__
    linecache.checkcache(code.co_filename)
    has_loader = function.__globals__.get("__spec__") is not None  # otherwise linecache warns
    source = "".join(linecache.getlines(code.co_filename, function.__globals__ if has_loader else None))
    try:
        trees = _functions_by_line(source).get(code.co_firstlineno, [])
        if code not in _compiled(source):
            return None
    except SyntaxError:
        return None
    trees = [tree for tree in trees if getattr(tree, "name", "<lambda>") == code.co_name]
    if len(trees) > 1:
        trees = [tree for tree in trees if isinstance(tree, ast.Lambda) and _has_instruction(tree.body, code)]
    return trees[-1] if trees else None  # the last is the innermost


@lru_cache(maxsize=16)
def _functions_by_line(source: str) -> dict[int, list[FunctionTree]]:
    """Return the functions of a module by their first line, which may be that of a decorator. Outer ones come first."""
    found: dict[int, list[FunctionTree]] = {}
    for node in ast.walk(parse(source)):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda):
            first = [*getattr(node, "decorator_list", ()), node][0]
            found.setdefault(first.lineno, []).append(node)
    return found


@lru_cache(maxsize=16)
def _compiled(source: str) -> list[CodeType]:
    """Return the code of a module and of everything in it."""
    return code_objects(compile(parse(source), "<source>", "exec", dont_inherit=True))


def _has_instruction(node: ast.expr, code: CodeType) -> bool:
    """Return whether one of the instructions of ``code`` lies within an expression."""
    start = node.lineno, node.col_offset
    end = node.end_lineno or 0, node.end_col_offset or 0
    return any(
        start <= (line or 0, column or 0) and (end_line or 0, end_column or 0) <= end
        for line, end_line, column, end_column in code.co_positions()
    )
