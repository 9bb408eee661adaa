"""Select the items of a release's interface that its user docs show. The next release must keep those.

A Python name or a flag counts as shown if each of its words occurs as code in the user docs. That errs towards
selecting too much. Commands, settings, environment variables, metrics, routes and JSON keys always count.
"""

import re
from collections.abc import Set as AbstractSet
from pathlib import Path

from .interface import Interface

_USER_PAGES = ("README.md", "SECURITY.md", "docs/**/*.md", "shop_sm/**/*.md", "examples/**/*.md", "examples/**/*.py")
_INTERNAL_FOLDERS = {"internals", "tla"}
_CODE = re.compile(r"```.*?```|`[^`]+`", re.DOTALL)
"""A code block or a code span of Markdown."""
_WORD = re.compile(r"(?<![\w-])--?[a-z][a-z0-9-]*|\w+")
"""A flag or an identifier."""


def words_of_user_docs(root: Path) -> set[str]:
    """Return the flags and identifiers in the code of the user docs and examples of the source tree at ``root``."""
    words: set[str] = set()
    for pattern in _USER_PAGES:
        for path in root.glob(pattern):
            if _INTERNAL_FOLDERS.isdisjoint(path.relative_to(root).parts):
                words.update(_WORD.findall(_code_of(path)))
    return words


def _code_of(path: Path) -> str:
    text = path.read_text()
    if path.suffix == ".py":
        return text
    return " ".join(_CODE.findall(text))


def documented(interface: Interface, words: AbstractSet[str]) -> Interface:
    """Return the items of ``interface`` that docs with these ``words`` show."""
    return {item: properties for item, properties in interface.items() if _is_shown(item, words)}


def _is_shown(item: str, words: AbstractSet[str]) -> bool:
    kind, _, name = item.partition(" ")
    if kind not in ("name", "flag"):
        return True
    # A page shows a special method, such as ``__iter__``, by using it.
    return all(word in words or word.startswith("__") for word in _WORD.findall(name))
