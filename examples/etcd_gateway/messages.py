"""The messages of etcd's v3 API, with etcd's field names. They are also the service's arguments, results and rows.

As in protobuf, every field has a zero default, and zero usually means "not set".
"""

from enum import Enum

import msgspec

_JSON_NAMES = {"id": "ID", "ttl": "TTL", "granted_ttl": "grantedTTL"}


class Message(msgspec.Struct, frozen=True, rename=_JSON_NAMES):
    """The base of all messages. ``protojson`` converts them to and from JSON."""


class Header(Message, frozen=True):
    revision: int = 0


class Response(Message, frozen=True):
    header: Header = Header()


# --- keys ---


class KeyValue(Message, frozen=True):
    """One version of a key. ``version`` counts the puts since the key was created; 0 marks a deletion."""

    key: bytes = b""
    create_revision: int = 0
    mod_revision: int = 0
    version: int = 0
    value: bytes = b""
    lease: int = 0


class KeyRange(Message, frozen=True):
    """The keys from ``key`` up to ``range_end``. An empty end selects only ``key``, and a zero byte means no end."""

    key: bytes = b""
    range_end: bytes = b""

    @property
    def stop(self) -> bytes | None:
        """The exclusive upper bound, or None if there is none."""
        return None if self.range_end == b"\0" else self.range_end or self.key + b"\0"

    def includes(self, key: bytes) -> bool:
        return self.key <= key and (self.stop is None or key < self.stop)


class SortOrder(Enum):
    NONE, ASCEND, DESCEND = range(3)


class SortTarget(Enum):
    KEY, VERSION, CREATE, MOD, VALUE = range(5)


class RangeRequest(KeyRange, frozen=True):
    limit: int = 0
    revision: int = 0
    sort_order: SortOrder = SortOrder.NONE
    sort_target: SortTarget = SortTarget.KEY
    serializable: bool = False
    keys_only: bool = False
    count_only: bool = False
    min_mod_revision: int = 0
    max_mod_revision: int = 0
    min_create_revision: int = 0
    max_create_revision: int = 0


class RangeResponse(Response, frozen=True):
    kvs: tuple[KeyValue, ...] = ()
    more: bool = False
    count: int = 0


class PutRequest(Message, frozen=True):
    key: bytes = b""
    value: bytes = b""
    lease: int = 0
    prev_kv: bool = False
    ignore_value: bool = False
    ignore_lease: bool = False


class PutResponse(Response, frozen=True):
    prev_kv: KeyValue | None = None


class DeleteRequest(KeyRange, frozen=True):
    prev_kv: bool = False


class DeleteResponse(Response, frozen=True):
    deleted: int = 0
    prev_kvs: tuple[KeyValue, ...] = ()


class CompactionRequest(Message, frozen=True):
    revision: int = 0


# --- transactions ---


class CompareResult(Enum):
    EQUAL, GREATER, LESS, NOT_EQUAL = range(4)


class CompareTarget(Enum):
    VERSION, CREATE, MOD, VALUE, LEASE = range(5)


class Compare(KeyRange, frozen=True):
    result: CompareResult = CompareResult.EQUAL
    target: CompareTarget = CompareTarget.VERSION
    version: int = 0
    create_revision: int = 0
    mod_revision: int = 0
    value: bytes = b""
    lease: int = 0


class RequestOp(Message, frozen=True):
    """One operation of a transaction. Exactly one field is set."""

    request_range: RangeRequest | None = None
    request_put: PutRequest | None = None
    request_delete_range: DeleteRequest | None = None
    request_txn: TxnRequest | None = None


class ResponseOp(Message, frozen=True):
    response_range: RangeResponse | None = None
    response_put: PutResponse | None = None
    response_delete_range: DeleteResponse | None = None
    response_txn: TxnResponse | None = None


class TxnRequest(Message, frozen=True):
    compare: tuple[Compare, ...] = ()
    success: tuple[RequestOp, ...] = ()
    failure: tuple[RequestOp, ...] = ()


class TxnResponse(Response, frozen=True):
    succeeded: bool = False
    responses: tuple[ResponseOp, ...] = ()


# --- leases ---


class LeaseRequest(Message, frozen=True):
    """Any request about one lease. Only a grant uses ``ttl``, and only a time-to-live request uses ``keys``."""

    id: int = 0
    ttl: int = 0
    keys: bool = False


class LeaseResponse(Response, frozen=True):
    id: int = 0
    ttl: int = 0
    granted_ttl: int = 0
    keys: tuple[bytes, ...] = ()


class LeaseStatus(Message, frozen=True):
    id: int = 0


class LeasesResponse(Response, frozen=True):
    leases: tuple[LeaseStatus, ...] = ()


# --- watches ---


class EventType(Enum):
    PUT, DELETE = range(2)


class Filter(Enum):
    NOPUT, NODELETE = range(2)


class Event(Message, frozen=True):
    type: EventType = EventType.PUT
    kv: KeyValue = KeyValue()
    prev_kv: KeyValue | None = None


class WatchCreateRequest(KeyRange, frozen=True):
    start_revision: int = 0
    progress_notify: bool = False
    filters: tuple[Filter, ...] = ()
    prev_kv: bool = False
    watch_id: int = 0


class WatchRequest(Message, frozen=True):
    create_request: WatchCreateRequest | None = None
    cancel_request: Message | None = None
    progress_request: Message | None = None


class WatchResponse(Response, frozen=True):
    watch_id: int = 0
    created: bool = False
    canceled: bool = False
    compact_revision: int = 0
    cancel_reason: str = ""
    events: tuple[Event, ...] = ()
