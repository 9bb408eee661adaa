"""The compatibility parameters: values outside the log that must match for replicas to compute the same state.

Nodes exchange them in the handshake and reject a peer that differs, naming the parameter. Otherwise the replicas would
diverge at the first slot that depends on the parameter, with no way to tell which is right. The parameters' English
labels are part of the wire format.
"""

from __future__ import annotations

import platform
import sys

import attrs

from .digest import DIGEST_VERSION
from .sessions import SessionOptions

Terms = tuple[tuple[str, str], ...]

APPLY_VERSION = 9
"""Increment this whenever a code change could make the same slot produce a different state or reply."""


def compatibility_parameters(sessions: SessionOptions) -> Terms:
    """Return this process's compatibility parameters as (name, value) pairs."""
    return (
        ("the replicated machine's version", str(APPLY_VERSION)),
        ("the digest's version", str(DIGEST_VERSION)),
        ("Python", python_tag()),
        *((f"[sessions] {name}", str(value)) for name, value in attrs.asdict(sessions).items()),
    )


def python_tag() -> str:
    """Return a tag that is equal for Python interpreters that give the same results: the minor version.

    From 3.14 on, the recursion limit of C code depends on stack bytes, so the tag also identifies the build.
    """
    tag = sys.implementation.cache_tag or sys.implementation.name
    if sys.version_info < (3, 14):
        return tag
    return " ".join((tag, platform.python_version(), platform.machine(), platform.python_compiler()))


def difference(own: Terms, theirs: Terms) -> str:
    """Describe the first compatibility parameter that differs between two nodes; return an empty string if none."""
    held, other = dict(own), dict(theirs)
    for name in [*held, *other]:
        if held.get(name) != other.get(name):
            return f"{name}: {held.get(name, 'unknown')} here, {other.get(name, 'unknown')} there"
    return ""
