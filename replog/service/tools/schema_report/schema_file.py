"""The file that ``replog schema dump`` writes: JSON with one fact on each line, so that a diff shows what has changed.

The checksum covers the values and not the layout, so an editor may reformat the file.
"""

import hashlib
import json
from typing import Any, Final, NamedTuple

import msgspec

from replog.errors import ConfigError
from replog.service.schema.description import Schema
from replog.service.schema.facts import Fact, Facts

SCHEMA_FILE_VERSION: Final = 1
_FORMAT_KEY: Final = "replog_schema_format"
_SECTIONS: Final = ("tables", "methods", "rejections")
_WRITE_AGAIN: Final = "Restore it from version control, or write it again with `replog schema dump`."


class Deployed(NamedTuple):
    """The schema that new code is compared with.

    Attributes:
        service: The name of the service's class.
        version: The active version.
    """

    service: str
    version: int
    schema: Schema


class _Line(msgspec.Struct, omit_defaults=True, forbid_unknown_fields=True):
    text: str = msgspec.field(name="is")
    required: bool = False
    code: str = ""


class _File(msgspec.Struct, forbid_unknown_fields=True):
    service: str
    version: int
    tables: dict[str, dict[str, _Line]]
    methods: dict[str, dict[str, _Line]]
    rejections: dict[str, dict[str, _Line]]


def encode(deployed: Deployed) -> str:
    """Return the text of a schema file. Equal schemas give equal texts, in every process."""
    sections = (
        {name: _lines(facts) for name, facts in sorted(getattr(deployed.schema, section).items())}
        for section in _SECTIONS
    )
    content = msgspec.to_builtins(_File(deployed.service, deployed.version, *sections))
    return _indented({_FORMAT_KEY: SCHEMA_FILE_VERSION, **content, "checksum": _checksum(content)}, 0) + "\n"


def _lines(facts: Facts) -> dict[str, _Line]:
    return {
        path: _Line(fact.text, bool(fact.required_by), "" if fact.code == fact.text else fact.code)
        for path, fact in facts.items()
    }


def _indented(value: Any, depth: int) -> str:
    if depth == 3 or not (isinstance(value, dict) and value):
        return json.dumps(value)
    margin = "  " * depth
    lines = (f"{margin}  {json.dumps(key)}: {_indented(item, depth + 1)}" for key, item in value.items())
    return "{\n" + ",\n".join(lines) + f"\n{margin}}}"


def _checksum(content: Any) -> str:
    return hashlib.sha256(json.dumps(content, sort_keys=True).encode()).hexdigest()[:16]


def is_schema_file(text: str) -> bool:
    """Return whether a text is a schema file, even a damaged one."""
    return f'"{_FORMAT_KEY}"' in text


def decode(text: str, name: str) -> Deployed:
    """Read the text of the file ``name``. Raise ``ConfigError`` if it is damaged, or is another kind of file."""
    foreign = ConfigError(f"{name} is not a schema file; `replog schema dump` writes one.")
    if not is_schema_file(text):
        raise foreign
    try:
        content = json.loads(text)
    except (ValueError, RecursionError) as error:
        cause = "it has an unresolved merge conflict" if "\n<<<<<<< " in f"\n{text}" else f"invalid JSON: {error}"
        raise ConfigError(f"the schema file {name} is damaged ({cause}). {_WRITE_AGAIN}") from None
    if not isinstance(content, dict) or _FORMAT_KEY not in content:
        raise foreign
    if type(found := content.pop(_FORMAT_KEY)) is not int:
        raise ConfigError(f"the schema file {name} is damaged (its format is not a whole number). {_WRITE_AGAIN}")
    if found != SCHEMA_FILE_VERSION:
        raise ConfigError(
            f"the schema file {name} has format {found}, and this release of replog reads format "
            f"{SCHEMA_FILE_VERSION}. Use the release that wrote it, or write it again with `replog schema dump`."
        )
    try:
        if content.pop("checksum", None) != _checksum(content):
            raise ValueError("its checksum is wrong; was it edited?")
        file = msgspec.convert(content, _File)
    except (ValueError, RecursionError, msgspec.ValidationError) as error:
        raise ConfigError(f"the schema file {name} is damaged ({error}). {_WRITE_AGAIN}") from None
    sections = ({name: _facts(lines) for name, lines in getattr(file, section).items()} for section in _SECTIONS)
    return Deployed(file.service, file.version, Schema(*sections))


def _facts(lines: dict[str, _Line]) -> Facts:
    """Convert the file's lines to facts.

    The file says only whether a fact is required, and not by which record. That is enough for the deployed side of a
    comparison, so the fact's own path stands in for ``required_by``.
    """
    return {path: Fact(line.text, path if line.required else "", code=line.code) for path, line in lines.items()}
