"""Find the IDs of a file that the shop has with other zeros. An import would add them a second time."""

from collections import defaultdict
from collections.abc import Iterable
from functools import partial

from shop_sm.answers import SpellingsAnswer
from shop_sm.client import page
from shop_sm.limits import SPELLED_IDS_MAX
from shop_sm.queries import NUMERIC_ID, IdKind, SpellingsQuery

from .concurrent_requests import Sender
from .csv_files.import_diagnostics import LineMessages

type FileId = tuple[IdKind, str, int]
"""An ID with its kind and its line."""


async def find_lost_zeros(sender: Sender, to_write: Iterable[FileId], in_file: Iterable[FileId]) -> LineMessages:
    """Return a message for each ID to be written that the shop lacks, but has in another spelling.

    A file that has both spellings has kept its zeros, so they are two IDs. Raises ``CommandFailed`` if the leader runs
    a release without the query.
    """
    suspects: defaultdict[tuple[IdKind, str], dict[str, int]] = defaultdict(dict)  # by the stored ID
    waiting: defaultdict[IdKind, dict[str, int]] = defaultdict(dict)

    async def ask(kind: IdKind) -> None:
        lines = waiting.pop(kind)
        answer = await sender.retried(partial(sender.shop.ask, SpellingsQuery(kind, list(lines))))
        for name, stored in page(answer, SpellingsAnswer).stored.items():
            suspects[kind, stored].setdefault(name, lines[name])

    for kind, name, line in to_write:
        if NUMERIC_ID.fullmatch(name):
            waiting[kind].setdefault(name, line)
            if len(waiting[kind]) == SPELLED_IDS_MAX:
                await ask(kind)
    for kind in list(waiting):
        await ask(kind)
    for kind, name, _ in in_file if suspects else ():
        suspects.pop((kind, name), None)
    messages = LineMessages()
    for (kind, stored), lines in suspects.items():
        for name, line in lines.items():
            messages.add(line, f"{kind} is {name} in the file, but {stored} in the shop")
    return messages
