"""The pages tell the truth about a client: its options, and how its calls end."""

from __future__ import annotations

import re
from pathlib import Path

import attrs

from replog import errors
from replog.client import Client, ClientOptions
from replog.errors import (
    ChangeRefused,
    ClusterReplaced,
    CommandFailed,
    CommandTooLarge,
    Compacted,
    ConfigError,
    NotAllowed,
    OutcomeUnknown,
    Overloaded,
    Refused,
    ReplogError,
    SessionExpired,
    StorageFull,
    Unavailable,
)
from tests.repository.test_operating_page import shown

PAGE = (Path(__file__).parents[2] / "docs" / "OPERATING.md").read_text()


def test_every_option_is_on_the_page_with_its_default() -> None:
    """In the order of the code, none missing and none that is no more."""
    section = PAGE.split("\n### A client's options\n", 1)[1].split("\n## ", 1)[0]
    described = re.findall(r"^\| `(\w+)` \| ([^|]+) \| .+\. \|$", section, re.MULTILINE)
    assert described == [(field.name, shown(field.default)) for field in attrs.fields(ClientOptions)]


def test_every_ending_is_on_the_page() -> None:
    """Each error that a client raises on purpose is in its table, and no other is named."""
    page = (Path(__file__).parents[2] / "docs" / "CLIENT.md").read_text()
    raised = {
        Unavailable,
        Overloaded,
        StorageFull,
        CommandTooLarge,
        CommandFailed,
        Compacted,
        OutcomeUnknown,
        SessionExpired,
        Refused,
        ChangeRefused,
        NotAllowed,
        ClusterReplaced,
    }
    before = {ConfigError}
    known = {name for name, kind in vars(errors).items() if isinstance(kind, type) and issubclass(kind, ReplogError)}
    named = set(re.findall(r"`(\w+)`", page)) & known
    assert {getattr(errors, name) for name in named} == raised | before  # The page may use a class's alias.
    faces = [Client, *(getattr(Client, name) for name in dir(Client) if not name.startswith("_"))]
    docstrings = "".join(face.__doc__ or "" for face in faces)
    assert all(kind.__name__ in docstrings for kind in raised)
