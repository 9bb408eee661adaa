"""The text format of PostgreSQL's ``COPY``, which has backslash escapes and no quoting."""

import re
from collections.abc import Iterator
from typing import Final

NULL: Final = "\\N"
END_OF_DATA: Final = "\\."
ADVICE: Final = "if PostgreSQL's COPY wrote the file in its text format, pass --format text"
_CONTROLS: Final = dict(zip("bfnrtv", "\b\f\n\r\t\v", strict=True))
_ESCAPE: Final = re.compile(r"\\(.)")
_WRITTEN: Final = re.compile(r"(?:[^\\]++|\\[\\bfnrtvN,;|])*+")


def may_be_escaped(text: str) -> bool:
    """Return whether every backslash starts an escape that ``COPY TO`` writes."""
    return _WRITTEN.fullmatch(text) is not None


def unescaped(text: str) -> str:
    return _ESCAPE.sub(lambda found: _CONTROLS.get(found[1], found[1]), text)


def escaped_cells(line: str, separator: str) -> Iterator[str]:
    """Split a line, without its line end, at the separators that are not escaped."""
    mark = re.escape(separator)
    return (found[1] for found in re.finditer(rf"((?:[^\\{mark}]++|\\.)*+){mark}", line + separator))
