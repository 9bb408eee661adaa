"""The compatibility parameters: values outside the log that must match for replicas to compute the same state.

Nodes exchange them in the handshake and reject a peer that differs, naming the parameter. Otherwise the replicas would
diverge at the first slot that depends on the parameter, with no way to tell which is right. The parameters' English
labels are part of the wire format.

The handshake ignores two of them. The profiles settle the cluster version (``wire.version_negotiation``), and a change
of Python is a deploy. It ignores the session limits too, once the log holds results. Backups and archives record all.
"""

import platform
import sys
from collections.abc import Collection
from typing import Final

import attrs

from replog.apply.digest import DIGEST_VERSION
from replog.apply.sessions.session_table import SessionOptions

from .versions import BASE_CLUSTER_VERSION

type Terms = tuple[tuple[str, str], ...]

CLUSTER_VERSION_LABEL: Final = "the replicated machine's version"
PYTHON_LABEL: Final = "Python"
SESSION_LABELS: Final = tuple(f"[sessions] {name}" for name in attrs.fields_dict(SessionOptions))


def compatibility_parameters(sessions: SessionOptions, cluster_version: int = BASE_CLUSTER_VERSION) -> Terms:
    """Return this process's compatibility parameters as (name, value) pairs."""
    return (
        (CLUSTER_VERSION_LABEL, str(cluster_version)),
        ("the digest's version", str(DIGEST_VERSION)),
        (PYTHON_LABEL, python_tag()),
        *zip(SESSION_LABELS, map(str, attrs.astuple(sessions)), strict=True),
    )


def python_tag() -> str:
    """Return a tag that is equal for Python interpreters that give the same results.

    The recursion limit of C code depends on stack bytes, so the tag identifies the build.
    """
    tag = sys.implementation.cache_tag or sys.implementation.name
    return " ".join((tag, platform.python_version(), platform.machine(), platform.python_compiler()))


def difference(own: Terms, theirs: Terms, ignored: Collection[str] = ()) -> str:
    """Describe the first compatibility parameter that differs between two nodes; return an empty string if none."""
    held = dict(own)
    other = dict(theirs)
    for name in [*held, *other]:
        if held.get(name) != other.get(name) and name not in ignored:
            return f"{name}: {held.get(name, 'unknown')} here, {other.get(name, 'unknown')} there"
    return ""
