"""Lists, reads and appends to the logs of a service without its code, for ``replog log`` and the gateway.

A node converts the values from and to their exact JSON form. Every release with ``Log`` has the queries for that.
"""

import json
import re
from collections.abc import Iterable, Sequence
from typing import Any, Final

import attrs
import msgspec

from replog.client.client import Client
from replog.client.exempt_calls import without_shedding
from replog.client.watch import SNAPSHOT_CURSOR
from replog.errors import CommandFailed, ConfigError, Refused
from replog.service.tools.json import json_form
from replog.service.tools.queries.gateway_queries import QUERY_PREFIX, Answer, Encoded, Refusal, Rejection, Result
from replog.service.values import keys
from replog.service.values.value_codecs import pack, unpack

from .data_reader import DataReader, TableInfo, as_sentence

LOG_MARK: Final = ".trim_point"
"""The tools recognise a ``Log`` by an internal table whose name ends like this."""
READ_RECORDS_MAX: Final = 2_000
type JsonRecord = dict[str, Any]
"""A ``LogRecord`` in its JSON form."""


class ReadRejected(Refused):
    """The log cannot be read at a position or cursor."""

    rejection: Rejection


@attrs.frozen
class LogInfo:
    """The extent of a log. It has no first position while it has no records."""

    name: str
    records: int
    first_position: int | None
    last_position: int
    checkpoint_position: int | None
    checkpoint_bytes: int | None


def part_names(tables: Iterable[TableInfo], suffix: str) -> list[str]:
    """Return the names of the recipes that have an internal table whose name ends with ``suffix``."""
    return [one.name.removesuffix(suffix) for one in tables if one.internal and one.name.endswith(suffix)]


def log_names(tables: Iterable[TableInfo]) -> list[str]:
    return part_names(tables, LOG_MARK)


async def log_info(reader: DataReader, name: str) -> LogInfo:
    """Describe a log. The positions only grow, so reading the lowest first keeps them in order."""
    trimmed = sum(one.row["position"] for one in (await reader.scan(name + LOG_MARK)).rows)
    headers = (await reader.scan(f"{name}._checkpoints.headers", limit=1000)).rows
    current: dict[str, int] = next((one.row for one in headers if one.row["phase"] == "current"), {})
    last = await last_position(reader, name)
    first = trimmed + 1 if trimmed < last else None
    return LogInfo(name, last - trimmed, first, last, current.get("position"), current.get("size"))


async def last_position(reader: DataReader, name: str) -> int:
    return sum(one.row for one in (await reader.scan(f"{name}.last")).rows)


async def encode_extend(client: Client, name: str, values: Sequence[bytes], version: int) -> bytes:
    """Return the command that appends JSON texts, which have the types of ``version``. Raises ``ConfigError``."""
    try:
        for value in values:  # once they are joined, the text 1,2 would pass as two values
            json_form.loads(value)
    except json_form.JsonError as error:
        problem = str(error).replace("line 1 column", "column")
        raise ConfigError(f"{problem}; write one value on each line, and a string in quotes.") from None
    body = b'{"values":[%s]}' % b",".join(values)
    answer = await _call(client, method=f"{name}.extend", body=body, kinds=["command"], version=version, is_cli=True)
    assert isinstance(answer, Encoded), answer
    return answer.request


async def _call(client: Client, **fields: object) -> Answer:
    answer: Answer = msgspec.msgpack.decode(await client.query(pack((f"{QUERY_PREFIX}call_as", fields))), type=Answer)
    if isinstance(answer, Refusal):
        message = re.sub(r"^values\[0\]", "value", answer.message)
        raise ConfigError(as_sentence(message))
    return answer


class JsonLogReader:
    """Reads a log page by page, with the types of the active version. An error or a cancellation loses no record.

    Args:
        after: A position, a cursor, or ``start`` for the oldest record that the log has.
        may_skip: Whether to begin at the oldest record if the one after ``after`` is trimmed.
        is_cli: Whether the log's name may have a leading underscore.

    Attributes:
        position: The position of the last record that was read, or at which the reader began.

    Raises:
        ConfigError: ``after`` has another form.
    """

    def __init__(self, client: Client, name: str, after: str, *, may_skip: bool = False, is_cli: bool = False) -> None:
        if after == SNAPSHOT_CURSOR:
            after = "0"
            may_skip = True
        if (found := re.fullmatch(r"([0-9]{1,15})((?:-[0-9a-f]{1,16}){3})?(?:-lossy)?", after)) is None:
            raise ConfigError(f"{after!r:.100} is not a position or a cursor of the log {name}, nor the word start.")
        self._client = client
        self._name = name
        self._may_skip = may_skip
        self._is_cli = is_cli
        self.position = int(found[1])
        self._after: int | str = found[1] + found[2] if found[2] else self.position
        self._last = 0
        """The last position that the log may have, according to the watch."""
        self._watch = client.watch(keys.stored_prefix(f"{name}.last/"))

    async def read(self, limit: int = READ_RECORDS_MAX) -> list[JsonRecord]:
        """Return the next records without waiting. Only an empty result means that there are no more.

        Raises:
            ReadRejected: The next record is trimmed, or the log does not have the previous one.
            CommandFailed: The service's code cannot decode the next record.
            ConfigError: The service has no such log.
        """
        limit = min(limit, READ_RECORDS_MAX)
        call = {"method": f"{self._name}.read", "kinds": ["query"], "version": 0}
        try:
            body = json.dumps({"after": self._after, "limit": limit}).encode()
            answer = await without_shedding(_call(self._client, **call, body=body, is_cli=self._is_cli))
        except CommandFailed as error:
            if limit > 1:  # the records before the faulty one are readable
                return await self.read(limit // 8 or 1)
            raise CommandFailed(
                f"the service's code cannot decode record {self.position + 1} of the log {self._name} ({error.text}); "
                "deploy code that accepts it, or continue after that position"
            ) from None
        if isinstance(answer, Rejection):
            if self._may_skip and "first_position" in answer.fields:
                self._after = self.position = answer.fields["first_position"] - 1
                return await self.read(limit)
            refusal = ReadRejected(f"{answer.message}.")
            refusal.rejection = answer
            raise refusal
        assert isinstance(answer, Result), answer
        records: list[JsonRecord] = json.loads(answer.json)
        self._may_skip = False
        if records:
            cursor = records[-1]["cursor"]
            self.position = records[-1]["position"]
            self._after = cursor
        else:
            self._last = self.position
        return records

    async def wait(self) -> None:
        """Wait until ``read`` may have more records, or an error to report."""
        while self._last <= self.position:
            batch = await anext(self._watch)
            row = batch.changes[-1].value if batch.changes else None
            self._last = 0 if row is None else unpack(row)[1]
            if batch.reset or row is None:  # the log may have been replaced or dropped
                self._last = max(self._last, self.position + 1)

    async def aclose(self) -> None:
        await self._watch.aclose()
