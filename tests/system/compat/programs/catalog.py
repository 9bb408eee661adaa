"""A user's typed service in three versions, with indexes, every kind of value, rejections, timers and all recipes.

Released code has written data for these classes, so what they store and reply must not change.
"""

from __future__ import annotations

import dataclasses
import enum
from collections.abc import Mapping, Sequence
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from itertools import islice
from typing import Annotated, Any, Generic, Literal, NamedTuple, NewType, NotRequired, TypedDict, TypeVar
from uuid import UUID

import attrs
import msgspec

import replog
from replog.recipes import KV, Locks, Queue

T = TypeVar("T")
Isbn = NewType("Isbn", str)

LONG = timedelta(days=300_000)
"""A duration that no test outlasts."""
SHORT = timedelta(days=1)


class Cover(enum.Enum):
    SOFT = 1
    HARD = 2


class Format(enum.Flag):
    PRINT = 1
    AUDIO = 2
    DIGITAL = 4


class Shelf(NamedTuple):
    room: str
    number: int = 0


class Review(TypedDict):
    stars: int
    text: NotRequired[str]


@dataclasses.dataclass(frozen=True)
class Chapter:
    title: str
    sections: tuple[Chapter, ...] = ()


class Size(msgspec.Struct, frozen=True):
    width: float
    height: float = 0.0


@attrs.frozen
class Box(Generic[T]):
    content: T


@attrs.frozen
class Book:
    title: str
    isbn: Isbn | None = None
    author: str = "anonymous"
    published: date = date(2000, 1, 1)
    price: Decimal = Decimal(0)
    cover: Cover = Cover.SOFT
    formats: Format = Format.PRINT
    language: Literal["en", "de", 0] = "en"
    shelf: Shelf | None = None
    size: Size | None = None
    chapters: Sequence[Chapter] = ()
    reviews: Mapping[str, Review] = attrs.field(factory=dict)
    tags: frozenset[str] = frozenset()
    editions: set[int] = attrs.field(factory=set)
    notes: list[str] = attrs.field(factory=list)
    copies: Annotated[int, msgspec.Meta(ge=0)] = 1
    id: UUID | None = None
    scan: bytes = b""
    is_rare: bool = False
    acquired: datetime | None = None
    opens: time | None = None
    loan_period: timedelta = timedelta(days=14)
    boxed: Box[int] | Box[str] | None = None
    measures: list[int] | list[float] | str | None = None
    extra: Any = None


@attrs.frozen
class Stock:
    count: int
    is_reserved: bool = False


class OutOfPrint(replog.Rejected):
    """A rejection with attributes."""

    def __init__(self, book: Book, editions: set[int]) -> None:
        super().__init__(f"{book.title} is out of print")
        self.book, self.editions, self.cover = book, editions, book.cover


@attrs.frozen
class OverBudget(replog.Rejected):
    """A rejection with fields, under another name."""

    rejection_name = "BudgetExceeded"

    price: Decimal
    budgets: dict[str, int]


class Counter(replog.Part):
    last = replog.Table[None, int]()

    @replog.command
    def next(self) -> int:
        self.last[None] = self.last.get(None, 0) + 1
        return self.last[None]


class _Common(replog.Service):
    """What all versions share."""

    books = replog.Table[int, Book]()
    by_isbn = books.index(lambda book: book.isbn, unique=True)
    by_author = books.index(lambda book: (book.author, book.published))
    by_price = books.index(lambda book: book.price)
    by_cover = books.index(lambda book: book.cover)
    by_title = books.index(lambda book: book.title)
    anything = replog.Table[tuple[str, int], Any]()
    mixed = replog.Table[
        tuple[bytes, Decimal, float, UUID, date, datetime, timedelta, Cover, Shelf, bool | None], int
    ]()
    rung = replog.Table[str, int]()
    ledger = replog.Table[str, str]()

    counter = Counter()
    kv = KV()
    sizes = KV[Size]()
    locks = Locks()
    queue = Queue[Chapter](lease=SHORT, attempts_max=3, backoff=SHORT, backoff_max=SHORT * 1.5)
    slow_queue = Queue(lease=LONG, attempts_max=1)
    chores = Queue[str](lease=SHORT)

    @replog.command
    def record(self, name: str, body: str) -> int:
        """Number the command as ``ledger.Ledger`` does, and use a recipe and a timer on the way."""
        count = self.counter.next()
        self.ledger["count"] = str(count)
        self.ledger[f"entry/{name}"] = self.ledger.get(f"entry/{name}", "") + f"{count}:{body}"
        self.ledger.pop(f"last/{count - 1}", None)
        self.ledger[f"last/{count}"] = name
        self.sizes.put(f"load-{count % 8}", Size(count), ttl=timedelta(milliseconds=100))
        return count

    @replog.query
    def ledger_page(self, after: str) -> dict[str, str]:
        return dict(islice(self.ledger.scan(start=after + "\0"), 200))

    @replog.command
    def add(self, number: int, book: Book) -> Book:
        self.books[number] = book
        return self.books[number]

    @replog.command
    def add_or_skip(self, books: dict[int, Book]) -> list[tuple[str, Any]]:
        skipped = []
        for number, book in books.items():
            try:
                self.books[number] = book
            except replog.Duplicate as duplicate:
                skipped.append(duplicate.args)
        return skipped

    @replog.command
    def remove(self, number: int) -> None:
        del self.books[number]

    @replog.command
    def reprice(self, author: str, factor: Decimal) -> list[Decimal]:
        """Write while iterating over an index, with the node's decimal context."""
        for number, book in self.by_author.scan(prefix=(author,)):
            self.books[number] = attrs.evolve(book, price=book.price * factor / 3)
        return [book.price for _, book in self.by_price.scan(reverse=True)]

    @replog.command
    def annotate(self, number: int, note: str, *, is_stored: bool = True) -> None:
        book = self.books[number]
        book.notes.append(note)
        if is_stored:
            self.books[number] = book

    @replog.query
    def all_books(self) -> dict[int, Book]:
        return dict(self.books.items())

    @replog.query
    def look_up(self) -> dict[str, list[int]]:
        found = {
            "isbn": self.by_isbn.scan(),
            "no isbn": self.by_isbn.find(None, reverse=True),
            "author": self.by_author.scan(start=("ann",), stop=("ann", date(2010, 1, 1))),
            "price": self.by_price.scan(start=Decimal("0.5"), stop=100),
            "cover": self.by_cover.find(Cover.HARD),
            "title": self.by_title.scan(prefix="A", reverse=True),
            "keys": self.books.scan(start=-5, stop=3, reverse=True),
        }
        return {name: [number for number, _ in rows] for name, rows in found.items()}

    @replog.command
    def keep(self, name: str, /, *values: Any, **named: int) -> list[Any]:
        for position, value in enumerate((*values, named)):
            self.anything[name, position] = value
        return [value for _, value in self.anything.scan(prefix=(name,))]

    @replog.query
    def kept(self) -> list[tuple[tuple[str, int], Any]]:
        return list(self.anything.items())

    @replog.command
    def forget(self) -> tuple[int, bool]:
        count = len(self.anything)
        self.anything.clear()
        return count, bool(self.anything)

    @replog.command
    def count_key(
        self, key: tuple[bytes, Decimal, float, UUID, date, datetime, timedelta, Cover, Shelf, bool | None]
    ) -> int:
        self.mixed[key] = self.mixed.setdefault(key, 0) + 1
        return self.mixed[key]

    @replog.query
    def mixed_keys(self) -> list[str]:
        return [repr(key) for key in reversed(self.mixed)]

    @replog.command
    def show_sets(self, number: int, given: set[int], frozen: frozenset[int], dynamic: Any) -> list[str]:
        """Reveal the class and the order of decoded sets. Integers have the same order in every process."""
        sets = (self.books[number].editions, given, frozen, dynamic, given | frozen)
        self.anything["order", number] = [list(one) for one in sets]
        return [f"{type(one).__name__} {one}" for one in sets]

    @replog.command
    def show(self, book: Book) -> str:
        """Reveal how an argument was decoded."""
        return repr(attrs.evolve(book, tags=frozenset()))

    @replog.command
    def reject(self, kind: str, number: int, editions: set[int]) -> None:
        book = self.books[number]
        self.books[number] = attrs.evolve(book, copies=book.copies + 1)
        self.after(SHORT, self.ring, "undone")
        raise {
            "empty": replog.Rejected(),
            "text": replog.Rejected(f"{book.title} is not für sale"),
            "text with a set": replog.Rejected(f"unknown editions: {editions}"),
            "list of a set": replog.Rejected(list(editions)),
            "values": replog.Rejected(book.tags, editions, book.price, book.shelf, book.formats, {2: None, 1: b"x"}),
            "attributes": OutOfPrint(book, editions),
            "fields": OverBudget(book.price, {"b": 2, "a": 1}),
            "not encodable": replog.Rejected(object()),
            "no rejection": ValueError("asked to fail"),
        }[kind]

    @replog.command
    def misbehave(self, kind: str) -> int:
        self.rung[kind] = 0
        match kind:
            case "result type":
                return "text"
            case "row type":
                self.rung[kind] = "text"
            case "key type":
                self.rung[1] = 1
            case "long key":
                self.rung["k" * 600] = 1
            case "attribute":
                self.cache = 1
            case "naive time":
                self.at(datetime(2040, 1, 1), self.ring, kind)
            case "timer of a query":
                self.after(SHORT, self.look_up)
            case "timer arguments":
                self.after(SHORT, self.ring, 1)
        return 0

    @replog.query
    def write_in_query(self) -> None:
        self.rung["query"] = 1

    @replog.command
    def write_fenced(self, name: str, token: int) -> int:
        self.locks.check(name, token)
        return self.queue.push(Chapter(name)) + self.kv.put(name, token)

    @replog.command
    def set_alarm(self, name: str, when: datetime | timedelta | None, repeats: int = 0) -> datetime:
        if when is None:
            self.cancel(self.ring, name, repeats=repeats)
        elif isinstance(when, datetime):
            self.at(when, self.ring, name, repeats)
        else:
            self.after(when, self.ring, name, repeats)
        return self.now

    @replog.command
    def set_reminder(self, delay: timedelta | None, when: datetime, price: Decimal) -> None:
        """Set or cancel a timer whose arguments have several spellings."""
        if delay is None:
            self.cancel(self._remind, when, price)
        else:
            self.after(delay, self._remind, when, price)

    @replog.command
    def _remind(self, when: datetime, price: Decimal) -> None:
        self.anything["reminder", self.counter.next()] = [when, price, self.now]

    @replog.command
    def ring(self, name: str, repeats: int = 0) -> None:
        self.rung[name] = self.rung.get(name, 0) + 1
        if repeats:
            self.after(timedelta(milliseconds=5), self.ring, name, repeats - 1)
        if name == "rejected":
            raise replog.Rejected(name)
        if name == "failing":
            raise ValueError(name)

    @replog.query
    def alarms_rung(self) -> dict[str, int]:
        return dict(self.rung)

    @replog.invariant
    def indexes_are_complete(self) -> bool:
        return sorted(number for number, _ in self.by_title.scan()) == list(self.books)


class Catalog(_Common):
    stock = replog.Table[int, int]()

    @replog.command
    def receive(self, first: int, stop: int, count: int) -> None:
        for number in range(first, stop):
            self.stock[number] = self.stock.get(number, 0) + count + number % 7

    @replog.query
    def counts(self) -> list[int]:
        return list(self.stock.values())


class CatalogV2(_Common, version=2):
    """Changes the row type of ``stock``, and adds an index to it."""

    old_prices = replog.Table[int, Decimal]()
    stock = replog.Table[int, Stock]()
    stock.migrate(to=2, old=int, up=Stock, down=lambda row: row.count)
    by_count = stock.index(lambda row: row.count, since=2)
    by_reserved = stock.index(lambda row: row.count if row.is_reserved else None, unique=True, since=2)

    @replog.command
    def receive(self, first: int, stop: int, count: int) -> None:
        for number in range(first, stop):
            row = self.stock.get(number, Stock(0))
            self.stock[number] = attrs.evolve(row, count=row.count + count + number % 7)

    @replog.query
    def counts(self) -> list[int]:
        return [row.count for row in self.stock.values()]

    @replog.command(since=2)
    def reserve(self, number: int) -> tuple[Stock, int]:
        self.stock[number] = attrs.evolve(self.stock[number], is_reserved=True)
        self.old_prices[number] = Decimal(number)
        return self.stock[number], self.version

    @replog.query(since=2)
    def with_count(self, count: int) -> list[int]:
        return [number for number, _ in self.by_count.find(count)]


class CatalogV3(_Common, version=3, previous=CatalogV2, drops=["old_prices"]):
    """Drops a table and changes a result type. Its migration pauses at a negative count, until an alarm allows it."""

    stock = replog.Table[int, Decimal]()
    stock.migrate(to=3, old=Stock, up=lambda row: Decimal(row.count) / 4)
    by_amount = stock.index(lambda amount: CatalogV3.checked(amount))

    @staticmethod
    def checked(amount: Decimal) -> Decimal:
        if amount < 0 and "may be negative" not in CatalogV3.rung:
            raise ValueError("negative stock")
        return amount

    @replog.query
    def counts(self) -> list[Decimal]:
        return list(self.stock.values())
