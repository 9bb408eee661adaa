"""Conditional requests: ``If-Match`` and ``If-None-Match`` (RFC 9110, section 13).

No resource has a modification date or serves ranges, so the RFC requires that the other three conditions be ignored.
"""

import hashlib
import re
from collections.abc import Mapping

from .problems import Problem

type Headers = Mapping[bytes, bytes]

ETAG = re.compile(rb'(?:W/)?"[^"]*"')
REVISED = re.compile(rb'"([0-9]{1,16})\.[0-9]+"')
"""The strong ETag of a record with a revision. The second number covers the rest of the response, such as stock."""


def etag_for(content: bytes) -> bytes:
    return b'"%s"' % hashlib.blake2b(content, digest_size=12).hexdigest().encode()


def has_preconditions(headers: Headers) -> bool:
    return b"if-match" in headers or b"if-none-match" in headers


def check_preconditions(
    headers: Headers, etag: bytes | None, *, is_read: bool = False, code: str = "PreconditionFailed"
) -> bool:
    """Evaluate the preconditions in the RFC's order. Return whether a read gets 304. Raises ``Problem`` 412.

    Args:
        headers: The request's headers.
        etag: The resource's current strong ETag. It is empty if the resource has none, and None if it does not exist.
        is_read: Whether the method is GET or HEAD.
        code: The code of the problem.
    """
    if b"if-match" in headers and not _matches(headers[b"if-match"], etag):
        reason = "This operation has no ETag for If-Match" if etag == b"" else "If-Match does not name the current ETag"
        raise Problem(412, code, f"{reason}; nothing was done.")
    if b"if-none-match" in headers and _matches(headers[b"if-none-match"].replace(b'W/"', b'"'), etag):
        if is_read:
            return True
        raise Problem(412, code, "If-None-Match matches the current resource; nothing was done.")
    return False


def _matches(condition: bytes, etag: bytes | None) -> bool:
    if etag is None:
        return False
    return condition.strip() == b"*" or etag in ETAG.findall(condition)


def required_revision(headers: Headers, etag: bytes | None, code: str) -> int:
    """Evaluate the preconditions of a write, and return the revision that its command must require, or -1 for any.

    The state machine compares the revision, so that no write can come between the check and the change. It accepts a
    change that is already in effect, which the RFC allows for the retry of a lost response.

    ``If-Match`` compares only the revision in the ETag, because a sale does not conflict with a merchant's edit.
    """
    revision = _revisions(etag)[0] if etag else 0
    seen = _revisions(headers.get(b"if-match", b"")) if etag else []
    others = {name: value for name, value in headers.items() if not (seen and name == b"if-match")}
    check_preconditions(others, etag, code=code)
    if seen:
        return revision if revision in seen else seen[0]
    return revision if b"if-none-match" in headers else -1


def _revisions(etags: bytes) -> list[int]:
    return [int(found[1]) for found in map(REVISED.fullmatch, ETAG.findall(etags)) if found]
