"""Find the imports of a file without executing it."""

import ast
import functools
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).parents[2]


def files(*folders: str) -> list[Path]:
    """List every Python file below the directories."""
    return sorted(path for folder in folders for path in (ROOT / folder).rglob("*.py"))


def module_of(path: Path) -> str:
    """Return the dotted module name of a file. A package's ``__init__`` gives the package's name."""
    return ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")


@functools.cache
def _is_module(name: str) -> bool:
    """Return whether a dotted name is a module of the library. ``replog.local_cluster`` is also a function."""
    path = ROOT.joinpath(*name.split("."))
    return name.startswith("replog.") and (path.with_suffix(".py").exists() or (path / "__init__.py").exists())


def source_of(path: Path, node: ast.ImportFrom) -> str:
    """Return the absolute name after ``from`` in an import of the file ``path``."""
    package = path.relative_to(ROOT).parts[:-1]
    base = package[: len(package) - node.level + 1] if node.level else ()
    return ".".join((*base, *(node.module.split(".") if node.module else ())))


def _statements(node: ast.AST) -> Iterator[ast.AST]:
    """Yield the statements below ``node``. Skipping the expressions makes this much faster than ``ast.walk``."""
    for field in ("body", "orelse", "finalbody", "handlers", "cases"):
        for child in getattr(node, field, ()):
            yield child
            yield from _statements(child)


@functools.cache
def import_statements(path: Path) -> tuple[ast.Import | ast.ImportFrom, ...]:
    """Return each import statement of a file, including the lazy and the indented ones."""
    statements = _statements(ast.parse(path.read_text()))
    return tuple(node for node in statements if isinstance(node, ast.Import | ast.ImportFrom))


def imported_modules(path: Path) -> set[str]:
    """Return the absolute names of all modules that ``path`` imports, including lazy imports."""
    found: set[str] = set()
    for node in import_statements(path):
        if isinstance(node, ast.Import):
            found.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            module = source_of(path, node)
            found.add(module)
            names = {f"{module}.{alias.name}" for alias in node.names}
            found.update(name for name in names if node.level or _is_module(name))
    return found
