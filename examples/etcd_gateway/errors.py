"""etcd's errors. Clients compare the codes and some of the texts, so both are part of the protocol."""

from enum import IntEnum

import replog


class Code(IntEnum):
    """The gRPC status codes that the gateway uses."""

    INVALID_ARGUMENT = 3
    NOT_FOUND = 5
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14


class EtcdError(replog.Rejected):
    """A refused request. ``args`` are a code and a message. replog undoes the writes of a command that raises it."""


EMPTY_KEY = Code.INVALID_ARGUMENT, "etcdserver: key is not provided"
KEY_NOT_FOUND = Code.INVALID_ARGUMENT, "etcdserver: key not found"
VALUE_PROVIDED = Code.INVALID_ARGUMENT, "etcdserver: value is provided"
LEASE_PROVIDED = Code.INVALID_ARGUMENT, "etcdserver: lease is provided"
DUPLICATE_KEY = Code.INVALID_ARGUMENT, "etcdserver: duplicate key given in txn request"
TOO_MANY_OPERATIONS = Code.INVALID_ARGUMENT, "etcdserver: too many operations in txn request"
TOO_LARGE = Code.INVALID_ARGUMENT, "etcdserver: request is too large"
LEASE_NOT_FOUND = Code.NOT_FOUND, "etcdserver: requested lease not found"
LEASE_EXISTS = Code.FAILED_PRECONDITION, "etcdserver: lease already exists"
TTL_TOO_LARGE = Code.OUT_OF_RANGE, "etcdserver: too large lease TTL"
COMPACTED = Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted"
FUTURE_REVISION = Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision"
TIMED_OUT = Code.UNAVAILABLE, "etcdserver: request timed out"


def unsupported(what: str) -> EtcdError:
    """Return the error for a request that etcd would serve."""
    return EtcdError(Code.UNIMPLEMENTED, f"etcd_gateway does not support {what}")


def status_of(error: replog.ReplogError) -> tuple[Code, str]:
    """Translate any error of a call to a code and a message. Clients try another server after ``UNAVAILABLE``."""
    match error:
        case EtcdError():
            return Code(error.args[0]), error.args[1]
        case replog.CommandTooLarge():
            return TOO_LARGE
        case replog.Overloaded():  # it may also be Unavailable
            return Code.RESOURCE_EXHAUSTED, "etcdserver: too many requests"
        case replog.Unavailable():
            return Code.UNAVAILABLE, "etcdserver: no leader"
        case replog.OutcomeUnknown() | replog.SessionExpired():  # the command may have been applied
            return TIMED_OUT
        case replog.StorageFull():
            return Code.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded"
    return Code.INTERNAL, str(error)
