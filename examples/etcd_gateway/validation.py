"""The checks of a request that do not depend on the stored keys. They cover both branches of a transaction."""

from collections.abc import Iterator, Sequence

from . import errors
from .errors import EtcdError
from .messages import DeleteRequest, PutRequest, RangeRequest, RequestOp, TxnRequest

OPERATIONS_MAX = 128
"""etcd's default limit on the operations of a branch, added up along nested transactions."""
NESTED_OPERATIONS_MAX = 512
"""The limit on all operations of a request together, which keeps its command short."""

type Operation = RangeRequest | PutRequest | DeleteRequest | TxnRequest


def operation_of(op: RequestOp) -> Operation:
    """Return the one field that is set."""
    given = [one for one in (op.request_range, op.request_put, op.request_delete_range, op.request_txn) if one]
    if len(given) != 1:
        raise EtcdError(errors.Code.INVALID_ARGUMENT, f"an operation must have one request, not {len(given)}")
    return given[0]


def validate(request: Operation) -> None:
    """Raise ``EtcdError`` if the request is invalid."""
    _check_fields(request, OPERATIONS_MAX)
    if isinstance(request, TxnRequest):
        if sum(1 for _ in flattened(request)) > NESTED_OPERATIONS_MAX:
            raise errors.unsupported(f"more than {NESTED_OPERATIONS_MAX} operations in nested transactions")
        _check_overlaps(request.success)
        _check_overlaps(request.failure)


def _check_fields(request: Operation, operations_max: int) -> None:
    if isinstance(request, TxnRequest):
        count = max(len(request.compare), len(request.success), len(request.failure))
        if count > operations_max:
            raise EtcdError(*errors.TOO_MANY_OPERATIONS)
        if not all(compare.key for compare in request.compare):
            raise EtcdError(*errors.EMPTY_KEY)
        for op in request.success + request.failure:
            _check_fields(operation_of(op), operations_max - count)
    elif not request.key:
        raise EtcdError(*errors.EMPTY_KEY)
    elif isinstance(request, PutRequest):
        if request.ignore_value and request.value:
            raise EtcdError(*errors.VALUE_PROVIDED)
        if request.ignore_lease and request.lease:
            raise EtcdError(*errors.LEASE_PROVIDED)


def _check_overlaps(branch: Sequence[RequestOp]) -> None:
    """Reject a branch that could put a key and also put or delete it elsewhere. A revision changes a key only once."""
    puts = set[bytes]()
    deletes = list[DeleteRequest]()
    for op in branch:
        if op.request_txn:
            _check_overlaps(op.request_txn.success)
            _check_overlaps(op.request_txn.failure)
        operations = list(flattened(operation_of(op)))
        new_puts = {one.key for one in operations if isinstance(one, PutRequest)}
        new_deletes = [one for one in operations if isinstance(one, DeleteRequest)]
        if puts & new_puts or _deletes_any(deletes, new_puts) or _deletes_any(new_deletes, puts):
            raise EtcdError(*errors.DUPLICATE_KEY)
        puts |= new_puts
        deletes += new_deletes


def _deletes_any(deletes: list[DeleteRequest], keys: set[bytes]) -> bool:
    return any(delete.includes(key) for delete in deletes for key in keys)


def flattened(request: Operation) -> Iterator[Operation]:
    """Yield an operation and all that are nested in it, in either branch."""
    yield request
    if isinstance(request, TxnRequest):
        for op in request.success + request.failure:
            yield from flattened(operation_of(op))
