"""``LogAppender``: appends the JSON lines of standard input to a ``Log``, for ``replog log append``.

One batch is in flight at a time, and a batch is atomic. So the log always has the first lines of the input, and at most
one batch is in doubt.
"""

from collections.abc import Sequence
from typing import Final

import attrs
import msgspec
import trio

from replog import errors
from replog.cli.inputs import payloads
from replog.cli.kit.printing import print_note
from replog.client import Client
from replog.operations.data.json_log import encode_extend
from replog.service.calls import rejections
from replog.service.calls.methods import is_rejection
from replog.service.values.value_codecs import unpack
from replog.support.text_file_decoding import LineDecoder

BATCH_LINES_MAX: Final = 2_000
CHUNKS_AHEAD_MAX: Final = 3
"""How many reads of the input wait while a batch is in flight."""
PARSED_LINE_BYTES_MAX: Final = 2 * 2**20
"""A longer line is refused before its end is read, unless the cluster accepts commands of its size."""
_LINE_ERRORS: Final = (errors.ConfigError, errors.CommandTooLarge, errors.CommandFailed, errors.Rejected)
"""One line may have caused these."""
_NOT_APPLIED: Final = (*_LINE_ERRORS, errors.Unavailable, errors.Overloaded, errors.StorageFull, errors.NotAllowed)


@attrs.define
class Appended:
    """What has become of the input.

    Attributes:
        lines: How many of the first lines are done. It includes blank lines, which give no record.
        last_position: The position of the last of those records.
        unknown_lines: How many further lines were sent without an answer.
    """

    lines: int = 0
    records: int = 0
    last_position: int | None = None
    unknown_lines: int = 0

    def __str__(self) -> str:
        text = "no line was confirmed" if self.unknown_lines else "no line was appended"
        if self.records:
            lines = "line 1 is" if self.lines == 1 else f"lines 1 to {self.lines} are"
            text = f"{lines} in the log, ending at position {self.last_position}"
        if self.unknown_lines:
            first = self.lines + 1
            last = self.lines + self.unknown_lines
            lines = f"line {first}" if first == last else f"lines {first} to {last} (all or none)"
            text += f"; {lines} may have been appended, and no later line was sent"
        return text


class LogAppender:
    """Appends lines that have the types of ``version`` of the service, and keeps ``appended`` current."""

    def __init__(self, client: Client, name: str, version: int, appended: Appended) -> None:
        self._client = client
        self._name = name
        self._version = version
        self._appended = appended
        self._has_warned = False

    async def append_input(self) -> None:
        """Append each line as soon as the previous batch is done. A cancellation waits for the batch in flight."""
        command_bytes_max = int(min(self._client._io_loop.session.command_bytes_max, payloads.PAYLOAD_BYTES_MAX))
        decoder = LineDecoder("standard input", line_bytes_max=max(PARSED_LINE_BYTES_MAX, command_bytes_max))
        sender, chunks = trio.open_memory_channel[bytes](CHUNKS_AHEAD_MAX)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_read_input, sender)
            async for chunk in chunks:
                waiting = [chunks.receive_nowait() for _ in range(chunks.statistics().current_buffer_used)]
                lines = [*payloads.bare_lines(decoder, one) for one in (chunk, *waiting)]
                for start in range(0, len(lines), BATCH_LINES_MAX):
                    await self.append(lines[start : start + BATCH_LINES_MAX])

    async def append(self, lines: Sequence[bytes]) -> None:
        """Append lines up to the first that is refused. Halving a refused batch finds that line."""
        try:
            await self._append_batch(lines)
        except _LINE_ERRORS as error:
            if len(lines) == 1:
                error.args = (f"line {self._appended.lines + 1}: {error}",)
                raise
            await self.append(lines[: len(lines) // 2])
            await self.append(lines[len(lines) // 2 :])

    async def _append_batch(self, lines: Sequence[bytes]) -> None:
        """Append the lines that are not blank in one command. Their outcome counts as unknown until it is answered."""
        appended = self._appended
        if values := [line for line in lines if line.strip()]:
            if not self._has_warned and _is_whole_record(values[0]):
                self._has_warned = True
                print_note(
                    "warning: the input has whole records of a log; to copy only their values, use `jq -c .value`."
                )
            # This query needs a quorum, so an outage that has begun earlier leaves no line in doubt.
            request = await encode_extend(self._client, self._name, values, self._version)
            appended.unknown_lines = len(lines)
            try:
                appended.last_position = await self._submit(request)
            except _NOT_APPLIED:
                appended.unknown_lines = 0
                raise
        appended.records += len(values)
        appended.lines, appended.unknown_lines = appended.lines + len(lines), 0

    async def _submit(self, request: bytes) -> int:
        with trio.CancelScope(shield=True):
            reply = (await self._client.submit(request)).reply
        if is_rejection(reply):
            rejection = rejections.structure(unpack(reply)[1], {}, (), is_trusted=False)
            raise errors.Rejected(f"the log raised {rejection.rejection_name}: {rejection}")
        return int(unpack(reply)[1])


def _is_whole_record(line: bytes) -> bool:
    """Return whether a line has the fields that ``replog log tail --json`` prints around a value."""
    try:
        return msgspec.json.decode(line, type=dict[str, msgspec.Raw]).keys() >= {"position", "time", "cursor", "value"}
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return False


async def _read_input(sender: trio.MemorySendChannel[bytes]) -> None:
    """Send the bytes of standard input as they arrive, and b"" at its end."""
    stdin = payloads.stdin_descriptor()
    chunk = None
    with sender:
        while chunk != b"":
            await sender.send(
                chunk := await trio.to_thread.run_sync(payloads.read_available, stdin, abandon_on_cancel=True)
            )
