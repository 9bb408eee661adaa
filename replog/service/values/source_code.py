"""Builds and compiles the source text of generated functions.

No name or value of the application is pasted into the text unchecked. An object is passed as a global variable, and a
field's name appears as a string literal unless it is a plain identifier.
"""

import keyword
import linecache
import zlib
from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import Any

_compile = lru_cache(maxsize=256)(compile)  # each method generates the same text for a record


def is_plain_name(name: str) -> bool:
    """Return whether ``name`` means itself as an attribute or keyword argument. Python normalizes non-ASCII names."""
    return name.isascii() and name.isidentifier() and not keyword.iskeyword(name) and name != "__debug__"


def attribute_source(owner: str, name: str) -> str:
    """Return an expression that reads the attribute ``name`` of the expression ``owner``."""
    return f"{owner}.{name}" if is_plain_name(name) else f"getattr({owner}, {name!a})"


def indented(lines: Iterable[str]) -> list[str]:
    return [f"    {line}" for line in lines]


class SourceCode:
    """The global variables of generated functions. ``title`` says in tracebacks what the functions belong to."""

    def __init__(self, title: str) -> None:
        self._title = title
        self._globals: dict[str, Any] = {"__name__": __name__}
        self._names: dict[int, str] = {}
        """The global name of each value, by its ``id``. ``_globals`` keeps the value alive, so no id is reused."""

    def name_of(self, value: object, role: str) -> str:
        """Return a global variable that holds ``value``. Its name starts with ``role``, a word for the reader."""
        name = self._names.setdefault(id(value), f"{role}_{len(self._names)}")
        self._globals[name] = value
        return name

    def function(self, name: str, parameter: str, body: Iterable[str]) -> Callable[[Any], Any]:
        """Compile a function with one parameter, and register its text so that tracebacks show its lines."""
        lines = [f"{line}\n" for line in (f"def {name}({parameter}):", *indented(body))]
        text = "".join(lines)
        file = f"<replog generated {name} of {self._title!a} {zlib.crc32(text.encode()):08x}>"
        linecache.cache[file] = len(text), None, lines, file
        exec(_compile(text, file, "exec"), self._globals)
        return self._globals.pop(name)  # type: ignore[no-any-return]
