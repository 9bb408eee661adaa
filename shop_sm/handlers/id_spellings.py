"""Find the stored ID that a file may mean by a number whose zeros a spreadsheet has dropped, as in 17 for 0017."""

import itertools
from collections.abc import Iterator

from replog.state_machine import StateView
from shop_sm.model import keys
from shop_sm.queries import NUMERIC_ID, IdKind, SpellingsQuery

PREFIXES: dict[IdKind, bytes] = {"order": keys.ORDER, "customer": keys.CUSTOMER, "sku": keys.PRODUCT}
TRAILING_ZEROS_MAX = 3


def other_spellings(view: StateView, query: SpellingsQuery) -> dict[str, str]:
    """Return a stored ID of the same value for each of the query's numeric IDs that is not stored itself."""
    prefix = PREFIXES[query.kind]
    zeros_max = 0
    while any(True for _ in view.scan(prefix + b"0" * (zeros_max + 1))):
        zeros_max += 1

    def is_stored(name: str) -> bool:
        return view.get(prefix + name.encode()) is not None

    missing = (name for name in query.ids if NUMERIC_ID.fullmatch(name) and not is_stored(name))
    found = ((name, next(filter(is_stored, spellings_of(name, zeros_max)), "")) for name in missing)
    return {name: stored for name, stored in found if stored}


def spellings_of(name: str, zeros_max: int) -> Iterator[str]:
    """Yield the ways to write a number with up to ``zeros_max`` leading zeros, and with zeros after its decimals."""
    whole, point, decimals = name.partition(".")
    ends = [f".{decimals.rstrip('0')}{'0' * count}".rstrip(".") for count in range(TRAILING_ZEROS_MAX + 1)]
    for count, end in itertools.product(range(zeros_max + 1), ends if point else [""]):
        yield "0" * count + whole.lstrip("0") + end
