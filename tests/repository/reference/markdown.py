"""Converts docstrings to Markdown that needs no Sphinx extension, so that a repository browser shows it too."""

import ast
import inspect
import itertools
import re
import textwrap
from collections.abc import Iterable, Sequence

_SECTION = re.compile(r"^(Args|Attributes|Raises|Returns|Yields|Examples?|Notes?):\n((?:(?: +.*)?\n)+)", re.MULTILINE)
_LISTS = {"Args": "Parameters", "Attributes": "Attributes", "Raises": "Raises"}
_LITERAL_BLOCK = re.compile(r"::\n\n((?:(?: +.*)?\n)+)")
_CODE = re.compile(r"(```.*?```|`[^`]+`)", re.DOTALL)


def inline(text: str) -> str:
    """Convert reStructuredText literals, and escape what Markdown would take for emphasis or HTML."""
    parts = _CODE.split(re.sub(r"(?<!`)``(?!`)", "`", text))
    parts[::2] = [re.sub(r"([*<])", r"\\\1", part) for part in parts[::2]]
    return "".join(parts)


def line(text: str) -> str:
    """Convert a docstring to one line of Markdown."""
    return inline(" ".join(text.split()))


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    lines = [" | ".join(cell.replace("|", "\\|") for cell in row) for row in (head, *rows)]
    return f"| {lines[0]} |\n{'|---' * len(head)}|\n" + "".join(f"| {row} |\n" for row in lines[1:])


def anchor(heading: str) -> str:
    """Return the fragment that repository browsers and the site give a heading."""
    return re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-")


def split_sections(docstring: str) -> tuple[str, dict[str, str]]:
    """Split a Google-style docstring into its prose and the dedented text of each section."""
    text = inspect.cleandoc(docstring) + "\n"
    sections = {name: textwrap.dedent(body).strip() for name, body in _SECTION.findall(text)}
    return _SECTION.sub("", text).strip(), sections


def items(section: str) -> list[tuple[str, str]]:
    """Return the ``name: text`` entries of a section such as ``Args``."""
    entries = (entry.partition(":") for entry in re.split(r"\n(?=\S)", section) if entry)
    return [(name, text.strip()) for name, _, text in entries]


def bullets(title: str, entries: Iterable[tuple[str, str]]) -> str:
    listed = "".join(f"- `{name.replace('`', '')}`: {line(text)}\n" for name, text in entries)
    return f"**{title}**\n\n{listed}\n" if listed else ""


def from_docstring(docstring: str, attributes: Iterable[tuple[str, str]] = ()) -> str:
    """Convert a Google-style docstring. ``attributes`` are listed after those that the docstring describes."""
    prose, sections = split_sections(docstring)
    text = _prose(prose) + bullets(_LISTS["Args"], items(sections.pop("Args", "")))
    text += bullets(_LISTS["Attributes"], [*items(sections.pop("Attributes", "")), *attributes])
    for name, body in sections.items():
        if name in _LISTS:
            text += bullets(_LISTS[name], items(body))
        elif name.startswith("Example") and "::\n" not in body and "```" not in body:
            text += f"**{name}**\n\n{_fenced(body)}"
        else:
            text += f"**{name}**\n\n{_prose(body)}"
    return text


def _prose(text: str) -> str:
    fenced = _LITERAL_BLOCK.sub(lambda block: f":\n\n{_fenced(block[1])}", text + "\n")
    return inline(fenced).strip() + "\n\n"


def _fenced(code: str) -> str:
    return f"```python\n{textwrap.dedent(code).strip()}\n```\n\n"


def attribute_docstrings(kind: type) -> dict[str, str]:
    """Return the docstrings that follow the public attributes in the body of a class."""
    (definition,) = ast.parse(textwrap.dedent(inspect.getsource(kind))).body
    assert isinstance(definition, ast.ClassDef)
    found = {}
    for statements in itertools.pairwise(definition.body):
        match statements:
            case (
                ast.AnnAssign(target=ast.Name(id=name)) | ast.Assign(targets=[ast.Name(id=name)]),
                ast.Expr(value=ast.Constant(value=str(text))),
            ) if not name.startswith("_"):
                found[name] = text
    return found
