"""The replicated service: etcd's key-value and lease requests as typed commands and queries.

Nothing here knows about HTTP, replication or recovery. Each command is atomic, so a transaction that fails halfway
just raises. A lease's expiry is a timer.
"""

import operator
from collections.abc import Iterator
from datetime import datetime, timedelta
from itertools import chain, islice
from typing import TYPE_CHECKING

from msgspec import Struct
from msgspec.structs import replace

import replog

from . import errors
from . import messages as m
from .budget import CHANGED_BYTES_MAX, MIB, QUERY_RESPONSE_BYTES_MAX, ROW_BYTES, Budget, size_of
from .errors import EtcdError
from .keyspace import CHANGES_MAX, Keyspace
from .validation import Operation, flattened, operation_of, validate

if TYPE_CHECKING:
    from replog.sim import ServiceWorkload

TTL_MIN_S = 2
TTL_MAX_S = 9_000_000_000
OUTAGE = timedelta(seconds=1)
"""A timer that fires later than this has waited for a leader."""
READS_MAX = 5_000
"""The rows that a transaction may read. The leader runs one at a time, so a long one would stall the whole cluster."""

_FIELDS = {"CREATE": "create_revision", "MOD": "mod_revision"}
"""The field of a ``KeyValue`` that a sort or compare target names, if it is not the target's name in lower case."""
_COMPARISONS = {
    m.CompareResult.EQUAL: operator.eq,
    m.CompareResult.GREATER: operator.gt,
    m.CompareResult.LESS: operator.lt,
    m.CompareResult.NOT_EQUAL: operator.ne,
}


class Lease(Struct, frozen=True):
    ttl_s: int
    expires: datetime
    key_count: int = 0
    size_bytes: int = 0


class Branch(Struct, frozen=True):
    """The branch of a transaction that its comparisons chose, with the same choice made in nested transactions."""

    succeeded: bool
    steps: list[m.RangeRequest | m.PutRequest | m.DeleteRequest | Branch]

    def requests(self) -> Iterator[Operation]:
        for step in self.steps:
            yield from step.requests() if isinstance(step, Branch) else [step]


class Store(replog.Service):
    keys = Keyspace(revisions_kept=10_000)
    leases = replog.Table[int, Lease]()
    last_lease_id = replog.Table[None, int]()
    client_urls = replog.Table[str, str]()

    # --- keys ---

    @replog.query
    def range(self, request: m.RangeRequest) -> m.RangeResponse:
        validate(request)
        self.keys.check_readable(request.revision)
        return self._range(request, Budget(QUERY_RESPONSE_BYTES_MAX))

    @replog.command
    def put(self, request: m.PutRequest) -> m.PutResponse:
        validate(request)
        self._check_lease(request.lease)
        self._check_key_exists(request)
        return self._put(request, self.keys.head().revision + 1, Budget())

    @replog.command
    def delete(self, request: m.DeleteRequest) -> m.DeleteResponse:
        validate(request)
        return self._delete(request, self.keys.head().revision + 1, Budget())

    @replog.command
    def txn(self, request: m.TxnRequest) -> m.TxnResponse:
        """Run a transaction. All comparisons and checks see the state before it, also those of nested transactions."""
        validate(request)
        self._check_read_size(request)
        budget = Budget()
        branch = self._choose(request, budget)
        for put in (one for one in branch.requests() if isinstance(one, m.PutRequest)):
            self._check_key_exists(put)
            self._check_lease(put.lease)
        for read in (one for one in branch.requests() if isinstance(one, m.RangeRequest)):
            self.keys.check_readable(read.revision)
        response = self._run(branch, self.keys.head().revision + 1, budget)
        return replace(response, header=self.keys.header())

    @replog.command
    def compact(self, request: m.CompactionRequest) -> m.Response:
        self.keys.compact(request.revision)
        return m.Response(self.keys.header())

    def _range(self, request: m.RangeRequest, budget: Budget) -> m.RangeResponse:
        found = list(self.keys.read(request, request.revision, budget.read))
        kvs = [
            kv
            for kv in ([] if request.count_only else found)
            if request.min_mod_revision <= kv.mod_revision <= (request.max_mod_revision or kv.mod_revision)
            and request.min_create_revision <= kv.create_revision <= (request.max_create_revision or kv.create_revision)
        ]
        kvs.sort(key=_getter(request.sort_target), reverse=request.sort_order is m.SortOrder.DESCEND)
        page = kvs[: request.limit] if request.limit > 0 else kvs
        shown = tuple(budget.returned.charged(replace(kv, value=b"") if request.keys_only else kv for kv in page))
        return m.RangeResponse(self.keys.header(), shown, more=len(page) < len(kvs), count=len(found))

    def _put(self, request: m.PutRequest, revision: int, budget: Budget) -> m.PutResponse:
        old = self.keys.current.get(request.key, m.KeyValue(create_revision=revision))
        value = old.value if request.ignore_value else request.value
        lease = old.lease if request.ignore_lease else request.lease
        new = m.KeyValue(request.key, old.create_revision, revision, old.version + 1, value, lease)
        self._replace(old, new, budget)
        budget.returned.charge(size_of(old) if request.prev_kv else 0)
        return m.PutResponse(self.keys.header(), old if request.prev_kv and old.version else None)

    def _delete(self, request: m.DeleteRequest, revision: int, budget: Budget) -> m.DeleteResponse:
        deleted = []
        for kv in self.keys.read(request, 0, budget.read):
            self._replace(kv, m.KeyValue(kv.key, mod_revision=revision), budget)
            deleted.append(kv)
        shown = tuple(budget.returned.charged(deleted if request.prev_kv else ()))
        return m.DeleteResponse(self.keys.header(), len(deleted), shown)

    def _replace(self, old: m.KeyValue, new: m.KeyValue, budget: Budget) -> None:
        budget.changed.charge(size_of(old) + size_of(new))
        self._count_in_lease(old, -1)
        self._count_in_lease(new, 1)
        self.keys.write(new)

    def _check_key_exists(self, request: m.PutRequest) -> None:
        if (request.ignore_value or request.ignore_lease) and request.key not in self.keys.current:
            raise EtcdError(*errors.KEY_NOT_FOUND)

    def _check_read_size(self, request: m.TxnRequest) -> None:
        operations = list(flattened(request))
        reads = [self.keys.rows(one, one.revision) for one in operations if isinstance(one, m.RangeRequest)]
        reads += [self.keys.rows(one, 0) for txn in operations if isinstance(txn, m.TxnRequest) for one in txn.compare]
        if any(islice(Budget().read.charged(chain(*reads)), READS_MAX, None)):
            raise errors.unsupported(f"reading more than {READS_MAX} keys or versions in one transaction")

    def _choose(self, request: m.TxnRequest, budget: Budget) -> Branch:
        succeeded = all(self._holds(compare, budget) for compare in request.compare)
        operations = map(operation_of, request.success if succeeded else request.failure)
        steps = [self._choose(one, budget) if isinstance(one, m.TxnRequest) else one for one in operations]
        return Branch(succeeded, steps)

    def _holds(self, compare: m.Compare, budget: Budget) -> bool:
        """Compare every key of the range. A missing key has zero in each field, but no value."""
        kvs = list(self.keys.read(compare, 0, budget.read))
        if not kvs and compare.target is m.CompareTarget.VALUE:
            return False
        field = _getter(compare.target)
        compared = kvs or [m.KeyValue()]
        return all(_COMPARISONS[compare.result](field(kv), field(compare)) for kv in compared)

    def _run(self, branch: Branch, revision: int, budget: Budget) -> m.TxnResponse:
        responses = []
        for step in branch.steps:
            match step:
                case m.RangeRequest():
                    responses.append(m.ResponseOp(response_range=self._range(step, budget)))
                case m.PutRequest():
                    responses.append(m.ResponseOp(response_put=self._put(step, revision, budget)))
                case m.DeleteRequest():
                    responses.append(m.ResponseOp(response_delete_range=self._delete(step, revision, budget)))
                case Branch():
                    responses.append(m.ResponseOp(response_txn=self._run(step, revision, budget)))
        return m.TxnResponse(succeeded=branch.succeeded, responses=tuple(responses))

    # --- leases ---

    @replog.command
    def grant(self, request: m.LeaseRequest) -> m.LeaseResponse:
        if request.ttl > TTL_MAX_S:
            raise EtcdError(*errors.TTL_TOO_LARGE)
        if request.id in self.leases:
            raise EtcdError(*errors.LEASE_EXISTS)
        lease_id = request.id or self._unused_lease_id()
        ttl_s = max(request.ttl, TTL_MIN_S)
        self._renew(lease_id, Lease(ttl_s, self.now))
        return m.LeaseResponse(self.keys.header(), lease_id, ttl_s)

    @replog.command
    def keep_alive(self, request: m.LeaseRequest) -> m.LeaseResponse:
        """Renew a lease. The response for an unknown lease has no TTL."""
        if lease := self.leases.get(request.id):
            self._renew(request.id, lease)
        return m.LeaseResponse(self.keys.header(), request.id, lease.ttl_s if lease else 0)

    @replog.command
    def revoke(self, request: m.LeaseRequest) -> m.Response:
        """Delete a lease, and its keys in one revision."""
        if self.leases.pop(request.id, None) is None:
            raise EtcdError(*errors.LEASE_NOT_FOUND)
        self.cancel(self._expire, request.id)
        revision = self.keys.head().revision + 1
        for key in self._keys_of(request.id):
            self.keys.write(m.KeyValue(key, mod_revision=revision))
        return m.Response(self.keys.header())

    @replog.command  # it writes nothing, but its place in the log orders it after the expiry of a lease
    def time_to_live(self, request: m.LeaseRequest) -> m.LeaseResponse:
        if (lease := self.leases.get(request.id)) is None:
            return m.LeaseResponse(self.keys.header(), request.id, ttl=-1)
        remaining_s = max(0, int((lease.expires - self.now).total_seconds()))
        keys = self._keys_of(request.id) if request.keys else ()
        return m.LeaseResponse(self.keys.header(), request.id, remaining_s, lease.ttl_s, keys)

    @replog.query
    def list_leases(self) -> m.LeasesResponse:
        Budget(QUERY_RESPONSE_BYTES_MAX).returned.charge(len(self.leases) * ROW_BYTES)
        return m.LeasesResponse(self.keys.header(), tuple(map(m.LeaseStatus, self.leases)))

    @replog.command
    def _expire(self, lease_id: int) -> None:
        """Revoke a lease, unless its holder could not renew it because the cluster was down."""
        lease = self.leases[lease_id]
        if self.now - lease.expires > OUTAGE:
            self._renew(lease_id, lease)
        else:
            self.revoke(m.LeaseRequest(lease_id))

    def _renew(self, lease_id: int, lease: Lease) -> None:
        expires = self.now + timedelta(seconds=lease.ttl_s)
        self.leases[lease_id] = replace(lease, expires=expires)
        self.at(expires, self._expire, lease_id)  # this moves the lease's timer, if it has one

    def _unused_lease_id(self) -> int:
        """Return a new id. Ids follow the time, so a restored cluster does not repeat one that a client still holds."""
        lease_id = max(self.last_lease_id.get(None, 0) + 1, int(self.now.timestamp()) << 20)
        while lease_id in self.leases:
            lease_id += 1
        self.last_lease_id[None] = lease_id
        return lease_id

    def _check_lease(self, lease_id: int) -> None:
        if lease_id and lease_id not in self.leases:
            raise EtcdError(*errors.LEASE_NOT_FOUND)

    def _count_in_lease(self, kv: m.KeyValue, sign: int) -> None:
        """Add a key to its lease's totals, or subtract it. A lease never gets more than one revision may delete."""
        if kv.lease:
            lease = self.leases[kv.lease]
            key_count = lease.key_count + sign
            size_bytes = lease.size_bytes + sign * size_of(kv)
            if key_count > CHANGES_MAX or size_bytes > CHANGED_BYTES_MAX:
                raise errors.unsupported(f"more than {CHANGES_MAX} keys or {CHANGED_BYTES_MAX // MIB} MiB in one lease")
            self.leases[kv.lease] = replace(lease, key_count=key_count, size_bytes=size_bytes)

    def _keys_of(self, lease_id: int) -> tuple[bytes, ...]:
        return tuple(sorted(key for key, _ in self.keys.by_lease.find(lease_id)))

    @replog.invariant
    def leases_and_keys_agree(self) -> None:
        for kv in self.keys.current.values():
            assert not kv.lease or kv.lease in self.leases, f"{kv.key!r} has outlived its lease"
        for lease_id, lease in self.leases.items():
            sizes = [size_of(kv) for _, kv in self.keys.by_lease.find(lease_id)]
            assert (lease.key_count, lease.size_bytes) == (len(sizes), sum(sizes)), f"lease {lease_id} has miscounted"

    # --- members ---

    @replog.command
    def advertise(self, node: str, url: str) -> None:
        self.client_urls[node] = url

    @replog.query
    def advertised(self) -> dict[str, str]:
        return dict(self.client_urls.items())


def _getter(target: m.SortTarget | m.CompareTarget) -> operator.attrgetter[int | bytes]:
    return operator.attrgetter(_FIELDS.get(target.name, target.name.lower()))


def sim_workload() -> ServiceWorkload:
    """Choose the simulator's arguments, so that most requests are valid and meet on the same keys and leases."""
    from replog.sim import ServiceWorkload  # replog performs a service's lazy imports when it looks for a rejection

    keys = [b"a", b"b", b"c", b"d"]
    puts = [m.RequestOp(request_put=m.PutRequest(key, b"v", lease)) for key in keys for lease in (0, 1)]
    deletes = [m.RequestOp(request_delete_range=m.DeleteRequest(key, b"c")) for key in keys]
    reads = [m.RequestOp(request_range=m.RangeRequest(b"a", b"\0"))]
    nested = [m.RequestOp(request_txn=m.TxnRequest(success=(put,))) for put in puts]
    operations = puts + deletes + reads + nested
    branches = [(first, second) for first in operations for second in operations]
    rarely = [False] * 9 + [True]
    values: dict[str, list[object]] = {
        "key": [*keys],
        "range_end": [b"", b"c", b"\0"],
        "compare": [(), *((m.Compare(key),) for key in keys)],
        "success": [*branches],
        "failure": [*branches],
        "id": [0, 1, 1, 2],
        "lease": [0, 1, 2],
        "ttl": [2, 5, 60],
        "revision": [*range(20)],
        "ignore_value": [*rarely],
        "ignore_lease": [*rarely],
    }
    return ServiceWorkload(Store, values)
