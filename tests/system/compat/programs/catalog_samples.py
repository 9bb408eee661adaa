"""Values of every supported type, for the tables of ``catalog``."""

from __future__ import annotations

import math
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from uuid import UUID

from catalog import Book, Box, Chapter, Cover, Format, Isbn, Shelf, Size

import replog

EAST = timezone(timedelta(hours=5, minutes=30))
NOON = datetime(2020, 2, 29, 12, 0, 0, 1, tzinfo=UTC)
UNSORTED = {1, 8, 17, 64, -3}
"""CPython does not iterate over these integers in sorted order."""

_FEWEST = 0 if hasattr(replog, "IdempotencyConflict") else -1
"""Release 0.2 ignored the constraint on ``copies``, so its data violates it. Later callers refuse such a value."""

BOOKS = {
    1: Book(
        title="A Grüne Reise \U0001f4d6",
        isbn=Isbn("978-1"),
        author="ann",
        published=date(1999, 12, 31),
        price=Decimal("12.50"),
        cover=Cover.HARD,
        formats=Format.PRINT | Format.DIGITAL,
        language="de",
        shelf=Shelf("attic", 3),
        size=Size(12, -0.0),
        chapters=[Chapter("one", (Chapter("one.a"), Chapter("one.b", (Chapter("deep"),))))],
        reviews={"zoe": {"stars": 5, "text": "fine"}, "bob": {"stars": 1}},
        tags=frozenset({"travel", "green", "old"}),
        editions=UNSORTED,
        notes=["signed"],
        copies=2**70,
        id=UUID(int=7),
        scan=b"\x00\xff",
        is_rare=True,
        acquired=NOON.astimezone(EAST),
        opens=time(9, 30, tzinfo=EAST),
        loan_period=timedelta(days=-1, microseconds=1),
        boxed=Box("text"),
        measures=[1, 2],
        extra={"nested": [1, (2.5, None), {3}], 4: b"five"},
    ),
    2: Book("Defaults"),
    -3: Book("A\x00zero", author="ann", price=Decimal("1E+1"), language=0, boxed=Box(1), measures=[1, 2.5]),
    4: Book("A" + "long " * 60, Isbn("978-4"), "ann", date(2020, 1, 1), Decimal("-0.001"), Cover.HARD, copies=_FEWEST),
    2**65: Book("A" + "long " * 61, acquired=datetime(2020, 1, 1), size=Size(math.inf, math.nan), measures="none"),
}

VALUES = (
    None, True, 0, -(2**63) - 1, 2**64, 1.5, -0.0, math.nan, "", "é\x00", b"\x00", Decimal("1.10"), Decimal("NaN"),
    UUID(int=1), NOON, NOON.astimezone(EAST), datetime.min, date.max, time(23, 59), timedelta.min, [], (1, "a"),
    {"b", "a", 3}, frozenset({(1, 2), (0,)}), {"b": 1, "a": {2: [None]}, (1,): 0},
)  # fmt: skip

KEYS = (
    (b"\x00a", Decimal("1.50"), 0.1, UUID(int=2), date(2020, 1, 1), NOON, timedelta(0), Cover.SOFT, Shelf("a"), None),
    (b"\x00a", Decimal("1.5"), 0.1, UUID(int=2), date(2020, 1, 1), NOON.astimezone(EAST), timedelta(0), Cover.SOFT,
     Shelf("a"), None),
    (b"", Decimal("-Infinity"), -1e300, UUID(int=0), date.min, datetime.max, timedelta(days=-1), Cover.HARD,
     Shelf("", -1), True),
    (b"", Decimal("-120"), math.inf, UUID(int=9), date.max, datetime.min.replace(tzinfo=EAST), timedelta.max,
     Cover.HARD, Shelf("b", 10**30), False),
)  # fmt: skip
"""The first two are equal."""
