"""Labels: stable names such as ``web-0`` that outlive a member's node id and its data directory.

A node id is never reused, so a host that loses its disk returns under a new id. Its label stays. The label is bound to
a member through the incarnation (the data directory id), which the log records once and never changes (M7):

    6 random bytes | 2 marker bytes | 8 bytes of the label's hash

Labels therefore need no field in the log or the handshake. The
label of a member whose directory was formatted without one is the first component of its host name.
"""

import hashlib
from collections.abc import Iterable
from typing import Final

from .membership import Member, Membership

RANDOM_BYTES: Final = 6
_MARKER: Final = b"\x1a\xbe"
LABEL_CHARACTERS_MAX: Final = 63


def is_label(text: str) -> bool:
    """Return whether ``text`` is a valid label. A node id such as ``n1`` is not."""
    if not text.isascii() or not text[:1].isalnum():
        return False
    is_word = text.replace("-", "").replace("_", "").isalnum()
    return is_word and len(text) <= LABEL_CHARACTERS_MAX and not text.removeprefix("n").isdigit()


def check_label(text: str) -> str:
    """Return ``text`` if it is a valid label. Raise ``ValueError`` otherwise."""
    if not is_label(text):
        raise ValueError(
            f"{text!r:.100} is not a valid label; use up to 63 letters, digits, dashes and underscores, like web-0, "
            "and no number or node id such as n1"
        )
    return text


def host_label(address: str) -> str:
    """Return the first component of the host name in ``host:port``, or "" if that is not a valid label."""
    first = address.rpartition(":")[0].partition(".")[0]
    return first if is_label(first) else ""


def labelled_incarnation(label: str, random: bytes) -> bytes:
    """Return a data directory id that carries ``label``. ``random`` has ``RANDOM_BYTES`` bytes."""
    assert len(random) == RANDOM_BYTES, random
    return random + _MARKER + hashlib.blake2b(label.encode(), digest_size=8).digest()


def label_hash(incarnation: bytes) -> bytes:
    """Return the hash of the label that a data directory id carries, or ``b""`` if it carries none."""
    suffix = incarnation[RANDOM_BYTES:]
    return suffix.removeprefix(_MARKER) if suffix.startswith(_MARKER) else b""


def has_label(label: str, incarnation: bytes, addresses: Iterable[str] = ()) -> bool:
    """Return whether the node with this data directory id and these addresses has ``label``."""
    if label_hash(incarnation):
        return incarnation == labelled_incarnation(label, incarnation[:RANDOM_BYTES])
    return bool(label) and any(host_label(address) == label for address in addresses)


def retired_members(membership: Membership, known: Iterable[Member]) -> tuple[Member, ...]:
    """Return the removed members whose label no member has now: the newest one for each label.

    A replacement keeps its predecessor's label in the membership, so only an operator's removal retires a label.

    Args:
        known: Nodes whose data directory id is known, in ascending order.
    """
    in_use = {b"", *(label_hash(member.incarnation) for member in membership.described)}
    newest = {label_hash(one.incarnation): one for one in known if membership.was_removed(one.node)}
    return tuple(member for hashed, member in newest.items() if hashed not in in_use)
