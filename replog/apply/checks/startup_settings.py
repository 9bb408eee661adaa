"""Finds the settings of an application: names whose values come from outside when its modules are imported.

Another process can have other values for them, and a ``Detector`` does not see that when a command uses one.

This is a taint analysis by name. Say that a module has ``RATE = float(os.environ["RATE"])``, ``FACTOR = 1 + RATE`` and
``CURRENCY = "EUR"``. The first line is seen to read the environment, and the second uses its name. So ``RATE`` and
``FACTOR`` are settings, and ``CURRENCY`` is not. An unrelated attribute of the same name counts as a setting too.
"""

import ast
import linecache
import sys
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from itertools import takewhile
from types import FrameType, ModuleType
from typing import Any, Final, NamedTuple

from .call_sites import CallSite, call_site, is_application_file, is_replog
from .detector import Detector, Finding
from .invalidations import nodes_in, variables_in
from .sources import Kind, Source


class Settings(NamedTuple):
    """An application's settings.

    Attributes:
        origins: For each setting's name, the line that has read its value.
        paths: The application's source files.
    """

    origins: Mapping[str, CallSite] = frozendict()
    paths: frozenset[str] = frozenset()


NO_SETTINGS: Final = Settings()


def load_with_settings[T](load: Callable[[], T]) -> tuple[T, Settings]:
    """Call ``load``, which imports an application and returns an object of it. Return that, and the settings."""
    detector = _LoadDetector()
    loaded = detector.run(load)
    paths = _source_files(type(loaded).__module__.partition(".")[0])
    statements: list[_Statement] = []
    if detector.reads:
        for path in sorted(paths & detector.called.keys()):
            module = ast.parse("".join(linecache.getlines(path)))
            statements += _statements(module.body, path, detector.called[path])
    origins: dict[str, CallSite] = {}
    for (path, line), site in detector.reads.items():
        for statement in statements:
            if statement.path == path and line in statement.lines:
                origins |= dict.fromkeys(statement.assigned, site)
    return loaded, Settings(_with_derived(origins, statements), paths)


class SettingsDetector(Detector):
    """A detector for ``run`` that also reports each function which names a setting."""

    def __init__(self, settings: Settings) -> None:
        super().__init__(None)
        self._settings = settings
        self._cached_functions = list(_cached_functions(settings.paths))

    def run[Result](self, function: Callable[..., Result], *arguments: Any) -> Result:
        """Watch a call. The application's cached functions are cleared first, so that their reads happen again."""
        for cached in self._cached_functions:
            cached.cache_clear()
        return super().run(function, *arguments)

    def _on_conversion_event(self, frame: FrameType, event: str, argument: Any) -> None:
        super()._on_conversion_event(frame, event, argument)
        if event != "call" or frame.f_code.co_filename not in self._settings.paths:
            return
        origins = self._settings.origins
        for name in sorted(origins.keys() & frame.f_code.co_names):
            action = f"{origins[name].action.removesuffix(',')} at startup, for {name}"
            site = origins[name]._replace(action=action, kind=Kind.ENVIRONMENT)
            self._findings[site.path, site.line, action] = Finding(site, f"{site.place} {action}")


def _modules() -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the source file and the variables of each imported module."""
    for module in list(sys.modules.values()):
        if type(module) is ModuleType:  # a subclass may import something when it is looked at
            path = vars(module).get("__file__") or ""
            if path.endswith(".py"):
                yield path, vars(module)


def _source_files(package: str) -> frozenset[str]:
    """Return the imported files that are no library's. ``package`` is the application's, even if it is installed."""
    return frozenset(
        path
        for path, variables in _modules()
        if is_application_file(path) or variables["__name__"].partition(".")[0] == package
    )


def _cached_functions(paths: frozenset[str]) -> Iterator[Any]:
    for path, variables in _modules():
        if path in paths:
            yield from (value for value in variables.values() if hasattr(type(value), "cache_clear"))


class _Statement(NamedTuple):
    """A statement of a module or a class body, or a whole function, with the names that it uses and assigns."""

    path: str
    lines: range
    used: set[str]
    assigned: set[str]


class _LoadDetector(Detector):
    """Watches the import of an application.

    Attributes:
        reads: By path and line, the reads of something outside the process, and the lines that have called them.
        called: By path, the names of the functions that have run.
    """

    def __init__(self) -> None:
        super().__init__(None)
        self.reads: dict[tuple[str, int], CallSite] = {}
        self.called = defaultdict[str, set[str]](set)

    def _on_conversion_event(self, frame: FrameType, event: str, argument: Any) -> None:
        super()._on_conversion_event(frame, event, argument)
        if event == "call":
            self.called[frame.f_code.co_filename].add(frame.f_code.co_name)

    def _finding(self, stack: list[FrameType], source: Source) -> None:
        """Note a read by a module or a constructor. A default factory that replog tries out assigns nothing."""
        frames = list(takewhile(lambda frame: not is_replog(frame) and not _is_importlib(frame), stack))
        if not frames or frames[-1].f_code.co_name not in ("<module>", "__init__"):
            return
        if site := call_site(frames, source):
            for frame in frames:
                self.reads.setdefault((frame.f_code.co_filename, frame.f_lineno), site)


def _is_importlib(frame: FrameType) -> bool:
    return frame.f_code.co_filename.startswith("<frozen importlib")


def _statements(body: list[ast.stmt], path: str, called: set[str]) -> Iterator[_Statement]:
    """Yield the statements of a module or a class. Of a function that was not ``called``, only its defaults count."""
    for node in body:
        lines = range(node.lineno, (node.end_lineno or node.lineno) + 1)
        match node:
            case ast.ClassDef():
                for inner in _statements(node.body, path, called):
                    yield inner._replace(assigned={node.name, *inner.assigned})  # an instance may hold the value
            case ast.FunctionDef() if node.name in called:
                yield _Statement(path, lines, _used(node), {node.name, *_assigned_outside(node)})
            case ast.FunctionDef():
                yield _Statement(path, lines, _used(node.args), {node.name})
            case ast.ImportFrom():
                for alias in node.names:
                    yield _Statement(path, range(0), {alias.name}, {alias.asname or alias.name})
            case _:
                yield _Statement(path, lines, _used(node), _assigned(node))


def _used(tree: ast.AST) -> set[str]:
    """Return the variables and attributes that a piece of code names."""
    return variables_in(tree) | {node.attr for node in nodes_in(tree, ast.Attribute)}


def _assigned(statement: ast.stmt) -> set[str]:
    """Return the names that a statement of a module or a class binds or changes."""
    names = _assigned_outside(statement)
    for node in ast.walk(statement):
        match node:
            case ast.Name(id=name, ctx=ast.Store()) | ast.FunctionDef(name=name):
                names.add(name)
    return names


def _assigned_outside(tree: ast.AST) -> set[str]:
    """Return the globals, attributes and containers that a piece of code changes. A module is no container."""
    names = set()
    for node in ast.walk(tree):
        match node:
            case ast.Global():
                names.update(node.names)
            case ast.Attribute(ctx=ast.Store()):
                names.add(node.attr)
            case ast.Subscript(value=ast.Name(id=name), ctx=ast.Store()):
                names.add(name)
            case ast.Expr(ast.Call(ast.Attribute(ast.Name(id=name)))) if name not in sys.modules:  # RATES.update(...)
                names.add(name)
    return names - {"self"}


def _with_derived(read: Mapping[str, CallSite], statements: list[_Statement]) -> dict[str, CallSite]:
    """Add the names that are computed from a setting, directly or through others."""
    settings = dict(read)
    pending = list(settings)
    while pending:
        name = pending.pop()
        for statement in statements:
            if name in statement.used:
                derived = sorted(statement.assigned - settings.keys())
                settings |= dict.fromkeys(derived, settings[name])
                pending += derived
    return settings
