"""Generate the documentation tables that come from the code: the client connection states.

python -m tests.repository.doc_tables --write          # make map
"""

from __future__ import annotations

import ast
import re
import sys
from collections.abc import Callable
from pathlib import Path

from replog.client.core.connection_state import TRANSITIONS, Event, Phase

from .imports import ROOT

PAGE = ROOT / "docs/internals/architecture.md"
CONNECTION_HEAD = f"| event | {' | '.join(f'`{state.name}`' for state in Phase)} |\n|---{'|---' * len(Phase)}|\n"
_FIRST_SENTENCE = re.compile(r"(.+?[.?!])(\s|$)", re.DOTALL)


def summary(path: Path) -> str:
    """Return the first sentence of a module's docstring, or "" if it has none."""
    sentence = _FIRST_SENTENCE.match(ast.get_docstring(ast.parse(path.read_text())) or "")
    return sentence[1] if sentence else ""


def connection_table() -> str:
    """Return the client connection's transition table. An empty cell means that the event cannot occur."""
    rows = [["", *(state.value for state in Phase)]]
    for event in Event:
        follows = [TRANSITIONS[state].get(event) for state in Phase]
        rows.append([f"`{event.name}`: {event.value}", *(f"`{state.name}`" if state else "" for state in follows)])
    return CONNECTION_HEAD + "".join(f"| {' | '.join(row)} |\n" for row in rows)


PAGES: dict[Path, dict[str, Callable[[], str]]] = {
    ROOT / "docs/internals/networking.md": {CONNECTION_HEAD: connection_table},
}
"""The generated tables of each page, keyed by their header rows."""


def with_tables(path: Path) -> str:
    """Return the text of a page with its generated tables brought up to date."""
    page = path.read_text()
    for head, table in PAGES[path].items():
        start = page.index(head)
        end = page.index("\n\n", start) + 1
        page = page[:start] + table() + page[end:]
    return page


def main() -> int:
    stale = [path for path in PAGES if with_tables(path) != path.read_text()]
    if "--write" in sys.argv[1:]:
        for path in stale:
            path.write_text(with_tables(path))
    elif stale:
        print(f"{', '.join(path.name for path in stale)} is out of date; run `make map`.", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
