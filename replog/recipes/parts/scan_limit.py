"""The limit of a recipe's scan. A scan never stops silently at a limit that its caller has not chosen."""

from collections.abc import Iterator
from itertools import islice
from typing import Final

from replog.apply.deploys.versions import UNCUT_SCANS
from replog.errors import Rejected
from replog.service.context import follows_rule

SCAN_ROWS_MAX: Final = 10_000


class DefaultLimit(int):
    """The default of a parameter ``limit``. Its class tells it from the same number that a caller has passed."""


def check_limit(limit: int) -> None:
    """Reject a scan whose limit is negative or too high."""
    if not 0 <= limit <= SCAN_ROWS_MAX:
        raise Rejected(f"limit must be from 0 to {SCAN_ROWS_MAX:,}, not {limit}")


def first_rows[T](rows: Iterator[T], limit: int) -> list[T]:
    """Return the first ``limit`` rows. Raise ``Rejected`` if more follow a ``DefaultLimit``."""
    first = list(islice(rows, limit))
    if isinstance(limit, DefaultLimit) and follows_rule(UNCUT_SCANS) and next(rows, None) is not None:
        raise Rejected(f"the result has more than {limit:,} items; pass a limit, and read the rest in further calls")
    return first
