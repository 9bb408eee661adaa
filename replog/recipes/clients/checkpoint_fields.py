"""``CheckpointFields`` decides which fields a new checkpoint lists. A store needs all of them to restore it whole.

A checkpoint keeps its predecessor's list until a record uses another field. The earlier code can then restore it after
a rollback. An untrimmed log needs no such help, because that code replays the records.

That is safe only if the predecessor lists every used field. But a store on disk may have applied a record with newer
code, and have been rolled back since. So a store marks its list as *incomplete* unless it can show that its class reads
every record in its snapshot. No checkpoint inherits such a list.

A checkpoint also lists all fields in these cases:

- The log has never been trimmed, and this checkpoint does not trim it. That does no harm, because the earlier code then
  replays the records.
- A record after the predecessor was trimmed before the store could check it.
- A store that resumed from its disk took the predecessor, and found that its earlier records were trimmed or had a
  field that its class lacks. This can last until the log's next migration.
"""

from contextlib import aclosing, suppress

import attrs

from replog.client import Client
from replog.recipes.checkpoint import INCOMPLETE_EDGE, Checkpoint, Writer
from replog.recipes.record import Trimmed

from .log_requests import LogRequests
from .record_fetcher import FieldLoss, RecordFetcher, UndecodableRecord


class CheckpointFields:
    """Describes the writer of each checkpoint of one store."""

    def __init__(self, log: LogRequests, client: Client, own: Writer, *, resumed_at: int) -> None:
        self._log = log
        self._client = client
        self._own = own
        self._unchecked_through = resumed_at
        """The records through this position may have a field that the class lacks. The applier checks the others."""

    def on_restore(self, checkpoint: Checkpoint) -> None:
        """Note that a checkpoint has replaced the store's contents."""
        self._unchecked_through = 0 if self._trusts(checkpoint) else checkpoint.position

    async def writer_at(self, position: int, *, will_trim: bool) -> Writer:
        """Describe the writer of a new checkpoint at ``position``. Raise ``Rejected`` if another store has one."""
        while True:
            previous = await self._client.call(self._log.checkpoint)
            self._own.check_replaces(previous)
            if (
                previous is not None
                and previous.writer is not None
                and self._own.extends(previous.writer)
                and (will_trim or await self._is_trimmed())
                and await self._fits(previous.writer, previous.position, position)
            ):
                return self._own.inheriting(previous.writer)
            after = previous.position if previous is not None and self._trusts(previous) else 0
            if await self._reads_whole(after, self._unchecked_through):
                return self._own
            # If another store has taken a checkpoint meanwhile, its trim may have ended the check.
            if previous == await self._client.call(self._log.checkpoint):
                return attrs.evolve(self._own, fields=(*self._own.fields, INCOMPLETE_EDGE))

    def _trusts(self, checkpoint: Checkpoint) -> bool:
        return checkpoint.writer is None or self._own.trusts(checkpoint.writer)

    async def _is_trimmed(self) -> bool:
        try:
            await self._client.call(self._log.page, 0)
        except Trimmed:
            return True
        return False

    async def _fits(self, writer: Writer, after: int, through: int) -> bool:
        """Return whether the log still has the records between two positions, and ``writer`` reads them whole."""
        with suppress(Trimmed):
            while after < through:
                _, rows = await self._client.call(self._log.page, after)
                if not (rows and self._log.fits(writer, rows[: through - after])):
                    break
                after += len(rows)
        return after >= through

    async def _reads_whole(self, after: int, through: int) -> bool:
        """Return whether the log still has the records between two positions, and this program reads them whole.

        Unlike ``_fits``, this accepts the rows from before a migration.
        """
        with suppress(Trimmed, FieldLoss, UndecodableRecord):
            async with aclosing(RecordFetcher[object](self._log, self._client, after, None, is_exact=True)) as fetcher:
                while after < through:
                    await fetcher.fill_alone()
                    after = fetcher.records[-1].position
                    fetcher.records.clear()
        return after >= through
