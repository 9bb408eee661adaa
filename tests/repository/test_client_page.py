"""The client page and its table of rare outcomes list every exception that a client raises."""

import re
from pathlib import Path

from replog import errors
from replog.client import Client
from replog.errors import (
    ChangeRefused,
    ClusterReplaced,
    CommandFailed,
    CommandTooLarge,
    Compacted,
    ConfigError,
    IdempotencyConflict,
    NotAllowed,
    OutcomeUnknown,
    Overloaded,
    Refused,
    Rejected,
    ReplogError,
    SessionExpired,
    StorageFull,
    Unavailable,
)


def test_every_client_error_is_documented() -> None:
    """The page names exactly the errors that a client raises on purpose, and the client's docstrings name them too."""
    docs = Path(__file__).parents[2] / "docs"
    rules = (docs / "reference/client-rules.md").read_text()
    page = (docs / "guide/client.md").read_text() + rules.partition("## Rare outcomes")[2].partition("\n## ")[0]
    raised = {
        Unavailable,
        Overloaded,
        StorageFull,
        CommandTooLarge,
        CommandFailed,
        Rejected,
        Compacted,
        IdempotencyConflict,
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
