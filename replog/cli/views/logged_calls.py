"""The calls of a typed service in a log slot, as ``replog log tail`` shows them.

A request holds its arguments as plain data, in which a UUID is bytes and a duration is an integer. Only the service's
types say what they mean, so a node converts them to the JSON form. If it cannot, the plain data is shown.
"""

import json
import math
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final

import attrs
import msgspec
import trio

from replog.apply.repairs import GUARD_ETAG, RowImport, RowRepair, decode_repair
from replog.apply.submission_format import Commands, MalformedSubmission, Repairs, decode_submission
from replog.client import Client
from replog.errors import CommandFailed, ReplogError
from replog.operations.data.data_reader import DataReader
from replog.paxos.values import Batch, MalformedValue, decode_value
from replog.service.calls.methods import decode_request
from replog.service.tools.json.json_form import untyped_to_json
from replog.service.values import keys
from replog.service.values.value_codecs import INT, pack
from replog.support.size_groups import size_groups
from replog.support.wording import shortened

ARGUMENT_CHARACTERS: Final = 100
ASKED_BYTES_MAX: Final = 64 * 1024
"""The size of the requests that a node converts in one query. A larger request is shown as plain data."""
RETRY_AFTER_S: Final = 30.0
REPAIRS: Final = ("table set", "table delete", "table import", "timer cancel", "timer retry")


@attrs.define
class LoggedCall:
    """One call in the log.

    Attributes:
        arguments: The arguments as JSON data.
        payload: The request, or nothing for a repair.
        is_typed: Whether they are in the exact JSON form, and not the request's plain data.
    """

    method: str
    arguments: dict[str, Any]
    payload: bytes
    is_typed: bool = False
    idempotency_key: str = ""

    def fields(self) -> dict[str, Any]:
        return attrs.asdict(self, recurse=False, filter=lambda field, _: field.name != "payload")

    def __str__(self) -> str:
        texts = {name: json.dumps(data, ensure_ascii=False) for name, data in self.arguments.items()}
        words = [f"{name:.60}={brief(text)}" for name, text in texts.items()]
        key = [f"(idempotency key {brief(json.dumps(self.idempotency_key))})"] if self.idempotency_key else []
        return " ".join([brief(self.method), *words, *key])


def brief(text: str) -> str:
    """Cut a text to ``ARGUMENT_CHARACTERS``, and mark the cut."""
    return shortened(text, ARGUMENT_CHARACTERS)


def calls_in(value: bytes) -> Iterator[LoggedCall]:
    """Yield the calls in a slot's value, in order."""
    try:
        batch = decode_value(value)
    except MalformedValue:
        return
    for data in batch.submissions if isinstance(batch, Batch) else ():
        with suppress(MalformedSubmission):
            if isinstance(submission := decode_submission(data), Commands):
                yield from filter(
                    None, map(_repair_of if type(submission) is Repairs else call_of, submission.payloads)
                )


def call_of(payload: bytes) -> LoggedCall | None:
    """Return the call that a command holds, or None if it is not one."""
    try:
        request = decode_request(payload)
        arguments = {name: untyped_to_json(_with_integers(plain)) for name, plain in request.arguments.items()}
    except ValueError, TypeError, RecursionError, OverflowError:
        return None
    return LoggedCall(request.method, arguments, payload, idempotency_key=getattr(request, "key", ""))


def _repair_of(payload: bytes) -> LoggedCall | None:
    """Return an operator's repair as a call of the command that made it. ``replog history`` shows the row."""
    try:
        repair = decode_repair(payload)
        match repair:
            case RowRepair():
                key = keys.decode(repair.key.removeprefix(f"{repair.table}/".encode()))
                arguments = {"table": repair.table, "key": untyped_to_json(key)}
            case RowImport():
                arguments = {"table": repair.table, "rows": sum(etag != GUARD_ETAG for _, _, etag in repair.rows)}
            case _:
                arguments = {"id": repair.etag}
    except ValueError, RecursionError, ArithmeticError:
        return None
    return LoggedCall(repair.name, arguments | ({"reason": repair.reason} if repair.reason else {}), b"")


def _with_integers(plain: Any) -> Any:
    """Replace the extension values in plain data, which hold large integers, with those integers."""
    match plain:
        case dict():
            return {key: _with_integers(item) for key, item in plain.items()}
        case list():
            return list(map(_with_integers, plain))
        case msgspec.msgpack.Ext():
            return INT.structure(plain)
    return plain


class ArgumentConverter:
    """Asks a node for the JSON form of logged arguments. It stops asking a cluster that does not know the query."""

    def __init__(self, client: Client, timeout_s: float) -> None:
        self._client = client
        self._timeout_s = timeout_s
        self._paused_until_s = -math.inf

    async def convert(self, calls: list[LoggedCall]) -> None:
        """Replace the arguments of each call that fits the service's present types."""
        asked = [call for call in calls if 0 < len(call.payload) <= ASKED_BYTES_MAX]
        for group in size_groups(asked, lambda call: len(call.payload), ASKED_BYTES_MAX):
            found = await self._typed_arguments([call.payload for call in group])
            for call, arguments in zip(group, found, strict=False):
                if arguments is not None:
                    call.arguments = arguments
                    call.is_typed = True

    async def method_names(self) -> list[str] | None:
        """Return the names of the service's methods and of the repairs, or None if no node tells them."""
        reader = DataReader(self._client, consistency="stale", timeout_s=self._timeout_s)
        try:
            return [*await reader.method_names(), *REPAIRS] if await reader.is_service() else None
        except ReplogError:
            return None

    async def _typed_arguments(self, requests: list[bytes]) -> list[dict[str, Any] | None]:
        """Return the arguments of each request, or None where they do not fit. The list is empty if no node tells."""
        if trio.current_time() < self._paused_until_s:
            return []
        try:
            query = pack(("?calls", {"requests": requests}))
            reply = await self._client.query(query, consistency="stale", timeout=self._timeout_s)
            return msgspec.json.decode(reply, type=list[dict[str, Any] | None])
        except CommandFailed, msgspec.DecodeError:
            self._paused_until_s = math.inf
        except ReplogError:
            self._paused_until_s = trio.current_time() + RETRY_AFTER_S
        return []
