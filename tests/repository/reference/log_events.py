"""The table of log events. Names and levels come from the code; each row's meaning is written on the page."""

import ast
import functools
import re
from collections import defaultdict
from collections.abc import Iterator

from replog.node.driver.driver import _WARNINGS
from replog.paxos.effects import NoticeKind
from tests.repository.imports import ROOT, files

from .markdown import table

PAGE = ROOT / "docs/reference/log-events.md"
LEVELS = ("debug", "info", "warning", "error")
_LINK_LOG_METHODS = ("of_peer", "of_stranger", "of_end")


def _literals(node: ast.expr) -> Iterator[str]:
    """Yield every string that an expression can evaluate to."""
    match node:
        case ast.Constant(value=str(text)):
            yield text
        case ast.IfExp():
            yield from _literals(node.body)
            yield from _literals(node.orelse)


def _link_levels(call: ast.Call) -> set[str]:
    match [keyword.value for keyword in call.keywords if keyword.arg == "is_warning"]:
        case [] | [ast.Constant(value=False)]:
            return {"info"}
        case [ast.Constant(value=True)]:
            return {"warning"}
    return {"info", "warning"}


@functools.cache
def logged_events() -> dict[str, set[str]]:
    """Return the levels of each event: those of logger calls, of the connection log and of the core's notices."""
    events = defaultdict(set)
    for path in files("replog"):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute) and node.args:
                for name in _literals(node.args[0]):
                    if node.func.attr in LEVELS:
                        events[name].add(node.func.attr)
                    elif node.func.attr in _LINK_LOG_METHODS:
                        events[f"link_{name}"] |= _link_levels(node)
    return {kind.value: {"warning" if kind in _WARNINGS else "info"} for kind in NoticeKind} | events


def meanings() -> dict[str, str]:
    """Return the last cell of each row on the page."""
    rows = re.findall(r"^\| `(\w+)` \|[^|]*\|(.*)\|$", PAGE.read_text(), re.MULTILINE)
    return {name: meaning.strip().replace("\\|", "|") for name, meaning in rows}


def render() -> str:
    written = meanings()
    rows = [
        (f"`{name}`", ", ".join(sorted(levels, key=LEVELS.index)), written.get(name, ""))
        for name, levels in sorted(logged_events().items())
    ]
    return table(("Event", "Level", "Meaning and action"), rows)
