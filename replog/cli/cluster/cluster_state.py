"""``ClusterState`` reads a running cluster's rows and timers, for the checks that a node runs on its own state."""

from collections.abc import Iterator
from itertools import islice
from typing import Final

import msgspec

from replog.apply.checks.detector import unwatched
from replog.apply.deploys.schema_query import PAGE_ITEMS_MAX, SCHEMA_QUERY, SchemaAnswer, SchemaRequest
from replog.apply.execution.state_access import Rows
from replog.apply.inspection import ANSWER_PREFIX, REQUEST_PREFIX, AskRows, StoredRows
from replog.blocking import Client
from replog.errors import Refused
from replog.service.schema import description
from replog.service.tools.schema_report.schema_file import Deployed

_FIRST_PAGE_ITEMS: Final = 16


class ClusterState:
    """A read-only view of the leader's state. It is not a snapshot: each page is a query of its own.

    It has the methods of ``Reader`` that tables and indexes use, because a conversion may read them.

    Raises:
        Refused: The cluster runs no service.
    """

    is_local = False
    mismatched_indexes = ()
    are_indexes_ready = False

    def __init__(self, client: Client, timeout_s: float) -> None:
        self._client = client
        self._timeout_s = timeout_s
        answer = self._ask(SchemaRequest("description"))
        self.versions = answer.versions
        try:
            described = description.decode(answer.description or b"")
            schema = described.at(self.versions.machine)
        except ValueError, LookupError:
            raise Refused(f"the cluster's state machine {answer.machine} is not a replog.Service.") from None
        if not described.service:  # release 0.2 has stored this description, without the methods
            raise Refused("the leader has not checked its state yet; see `replog status`.")
        self.deployed = Deployed(described.service, self.versions.machine, schema)

    def get(self, key: bytes) -> bytes | None:
        return dict(self._ask(SchemaRequest("rows", key, count=1)).items).get(key)

    def scan(
        self, prefix: bytes, *, start: bytes | None = None, stop: bytes | None = None, is_reverse: bool = False
    ) -> Rows:
        count = _FIRST_PAGE_ITEMS
        has_more = True
        while has_more:
            answer = self._query(REQUEST_PREFIX, AskRows(prefix, start, stop, is_reverse, count))
            page = msgspec.msgpack.decode(answer.removeprefix(ANSWER_PREFIX), type=StoredRows)
            yield from page.rows
            if has_more := page.has_more:
                last = page.rows[-1][0]
                count = PAGE_ITEMS_MAX
                start, stop = (start, last) if is_reverse else (last + b"\0", stop)

    def first_rows(
        self, prefix: bytes, count: int, start: bytes | None = None, stop: bytes | None = None, is_reverse: bool = False
    ) -> list[tuple[bytes, bytes]]:
        return list(islice(self.scan(prefix, start=start, stop=stop, is_reverse=is_reverse), count))

    def first_row(self, prefix: bytes, start: bytes | None, stop: bytes | None) -> tuple[bytes, bytes] | None:
        return next(self.scan(prefix, start=start, stop=stop), None)

    def count(self, prefix: bytes, start: bytes | None = None, stop: bytes | None = None) -> int:
        return sum(1 for _ in self.scan(prefix, start=start, stop=stop))

    def timer_payloads(self, prefix: bytes) -> Iterator[bytes]:
        return (payload for _, payload in self.scan_timers(prefix, b""))

    def scan_timers(self, prefix: bytes, start: bytes) -> Rows:
        request = SchemaRequest("timers", prefix, start, _FIRST_PAGE_ITEMS)
        while items := self._ask(request).items:
            yield from items
            request = SchemaRequest("timers", prefix, items[-1][0] + b"\0", PAGE_ITEMS_MAX)

    def _query(self, prefix: bytes, request: msgspec.Struct) -> bytes:
        with unwatched():
            return self._client.query(prefix + msgspec.msgpack.encode(request), timeout=self._timeout_s)

    def _ask(self, request: SchemaRequest) -> SchemaAnswer:
        return msgspec.msgpack.decode(self._query(SCHEMA_QUERY, request), type=SchemaAnswer)
