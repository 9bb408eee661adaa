"""``ClusterState`` reads a running cluster's rows and timers, for the checks that a node runs on its own state."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, Literal

import msgspec

from replog.apply.deploys.schema_query import PAGE_ITEMS_MAX, SCHEMA_QUERY, SchemaAnswer, SchemaRequest
from replog.blocking import Client
from replog.errors import CommandFailed, Refused
from replog.service.schema import description
from replog.service.tools.schema_report.schema_file import Deployed

_FIRST_PAGE_ITEMS: Final = 16


class ClusterState:
    """A read-only view of the leader's state. It is not a snapshot: each page is a query of its own.

    Raises:
        Refused: The cluster runs no service, or a release that cannot describe it.
    """

    def __init__(self, client: Client, timeout_s: float) -> None:
        self._client, self._timeout_s = client, timeout_s
        answer = self._ask(SchemaRequest("description"))
        self.versions = answer.versions
        try:
            described = description.decode(answer.description or b"")
            schema = described.at(self.versions.machine)
        except (ValueError, LookupError):
            raise Refused(f"the cluster's state machine {answer.machine} is not a replog.Service.") from None
        if schema.methods is None:
            raise Refused("the leader has not checked its state yet; see `replog status`.")
        self.deployed = Deployed(described.service, self.versions.machine, schema)

    def get(self, key: bytes) -> bytes | None:
        return dict(self._ask(SchemaRequest("rows", key, count=1)).items).get(key)

    def scan(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        return self._pages("rows", prefix)

    def timer_payloads(self, prefix: bytes) -> Iterator[bytes]:
        return (payload for _, payload in self._pages("timers", prefix))

    def _pages(self, subject: Literal["rows", "timers"], prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        request = SchemaRequest(subject, prefix, count=_FIRST_PAGE_ITEMS)
        while items := self._ask(request).items:
            yield from items
            request = SchemaRequest(subject, prefix, items[-1][0] + b"\0", PAGE_ITEMS_MAX)

    def _ask(self, request: SchemaRequest) -> SchemaAnswer:
        try:
            answer = self._client.query(SCHEMA_QUERY + msgspec.msgpack.encode(request), timeout=self._timeout_s)
            return msgspec.msgpack.decode(answer, type=SchemaAnswer)
        except (CommandFailed, msgspec.DecodeError, UnicodeDecodeError):
            raise Refused(
                "the leader's release of replog cannot describe its service. Upgrade it, or run `replog schema dump "
                "FILE --state-machine MODULE:CLASS` on the deployed code, and check against that file."
            ) from None
