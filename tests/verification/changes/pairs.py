"""Generates a pair of service versions from a seed, and builds their classes.

A row is a plain dict here. ``Pair.up`` and ``Pair.down`` say what the change means, and both the model and the
generated migration use them.
"""

import dataclasses
import enum
import functools
import itertools
import uuid
from collections.abc import Callable
from datetime import date, timedelta
from random import Random
from typing import Any, NamedTuple

import replog
from replog.recipes import KV, Job, Queue

Fields = dict[str, Any]
Right = enum.Flag("Right", {"READ": 1, "WRITE": 2})
SwappedRight = enum.Flag("Right", {"READ": 2, "WRITE": 1})
Point = dataclasses.make_dataclass("Point", [("x", int)], frozen=True)
Receipt = dataclasses.make_dataclass("Receipt", [("fee", int, 0)], frozen=True)
RenamedReceipt = dataclasses.make_dataclass("Receipt", [("fee_cents", int, 0)], frozen=True)


class TimerChange(NamedTuple):
    """The type of a timer's parameter before and after, its values, and what a value means to the command."""

    old: Any
    new: Any
    values: list[Any]
    meaning: Callable[[Any], Any]


TIMER_CHANGES = {
    "none": TimerChange(int, int, [1, 2], int),
    "optional": TimerChange(int, int | None, [1, 2], int),
    "text": TimerChange(int, str, [1, 2], repr),
    "float": TimerChange(int, float, [1, 2**53 + 1], int),
    "set": TimerChange(list[int], set[int], [[1], [2, 1, 2]], list),
    "any": TimerChange(Point, Any, [Point(1)], lambda point: point.x),
    "flag": TimerChange(Right, SwappedRight, [Right.READ, Right.WRITE], lambda right: right.name),
}
MIGRATED = (
    "rename_note",
    "remove_note",
    "code_to_number",
    "fewer_kinds",
    "setting_to_number",
    "add_held",
    "merge_owners",
)
VERSIONED = (*MIGRATED, "unique_code", "rename_fee")
CHANGES = (*VERSIONED, "add_field", "index_function", "timer")
COMPATIBLE = (
    "add_command",
    "add_kind",
    "add_optional_field",
    "add_parameter",
    "add_part",
    "add_query",
    "add_table",
    "rename_class",
    "rename_table",
    "reverse_fields",
)
"""The changes that need no declaration and change no row. A pair has any number of them besides its ``CHANGES``."""
IMPURITIES: dict[str, Callable[[], object]] = {
    "random": lambda: uuid.uuid4(),
    "clock": lambda: date.today(),
    "counter": itertools.count().__next__,
}
OWNERS = {"PLAIN": "ann", "RARE": "bob"}
"""The rows of a table that ``merge_owners`` moves into the other rows, and drops."""


@dataclasses.dataclass(frozen=True)
class Pair:
    """A change to a service.

    Attributes:
        style: How the new class declares it: with ``previous=``, with ``down=`` and ``since=``, or not at all.
        fault: The mistake in the first build of the new code: ``raises`` for an amount of 700, one of ``IMPURITIES``,
            or "".
        faulty: The function with that mistake: ``up``, ``down`` or ``index``.
        has_third: Whether the new code also has a version 3, which forgets each row's kind.
        has_queue: Whether a queue's handler writes rows.
    """

    changes: frozenset[str]
    style: str
    timer: str
    fault: str
    faulty: str
    has_third: bool
    has_queue: bool

    @classmethod
    def draw(cls, random: Random) -> "Pair":
        changes = frozenset(random.sample(CHANGES, random.choice((1, 1, 2, 2, 3, 4))))
        styles = ("previous", "down") if changes.intersection(VERSIONED) else ("previous", "undeclared", "undeclared")
        timer = random.choice(list(TIMER_CHANGES)[1:]) if "timer" in changes else "none"
        compatible = {change for change in COMPATIBLE if random.random() < 0.5}
        style = "previous" if changes & {"merge_owners", "rename_fee"} else random.choice(styles)
        changes |= {"unique_code"} if style != "undeclared" and random.random() < 0.3 else set()
        is_migrated = bool(changes.intersection(MIGRATED) - {"setting_to_number"})
        places = ["index"] * ("unique_code" in changes) + ["up" if style == "previous" else "down"] * is_migrated
        faulty = random.choice(places) if places and random.random() < 0.5 else ""
        fault = faulty and random.choice(("clock",) if faulty == "down" else ("raises", "raises", *IMPURITIES))
        has_third, has_queue = is_migrated and random.random() < 0.25, "rename_fee" in changes or random.random() < 0.4
        return cls(changes | compatible, style, timer, fault, faulty, has_third, has_queue)

    def is_large(self, row: Fields, *, is_new: bool) -> bool:
        return bool(row["amount"] >= (500 if is_new and "index_function" in self.changes else 1000))

    def up(self, old: Fields) -> Fields:
        """Convert a row. Raise ``ValueError`` for a code that is not a number."""
        row = dict(old)
        if "remove_note" in self.changes:
            del row["note"]
        elif "rename_note" in self.changes:
            row["memo"] = row.pop("note")
        if "code_to_number" in self.changes:
            row["code"] = int(row["code"])
        if "add_held" in self.changes:
            row["held"] = 0
        if "merge_owners" in self.changes:
            row["owner"] = OWNERS[row["kind"]]
        if "fewer_kinds" in self.changes and row["kind"] == "RARE":
            row["kind"] = "GOLD"
        return row

    def down(self, new: Fields) -> Fields:
        note = new.get("note", new.get("memo", ""))
        return {"code": str(new["code"]), "amount": new["amount"], "kind": new["kind"], "note": note}

    def setting_up(self, text: str) -> Any:
        return int(text) if "setting_to_number" in self.changes else text


def fields_of(row: Any) -> Fields:
    """Return a row as a dict. The added fields keep their defaults, so they are left out."""
    return {name: one for name, one in vars(row).items() if name not in ("added", "tags", "stamp")} | {
        "kind": row.kind.name
    }


def row_of(cls: type, fields: Fields) -> Any:
    return cls(**fields | {"kind": cls.__annotations__["kind"][fields["kind"]]})


def results_of(service: Any) -> Any:
    """Return the table that the timers write, under either of its attribute names."""
    return service.results if hasattr(service, "results") else service.fired


def _row_class(changes: frozenset[str]) -> type:
    kinds = ["PLAIN", "GOLD"] + ["RARE"] * ("fewer_kinds" not in changes) + ["NEW"] * ("add_kind" in changes)
    fields: list[Any] = [("code", int if "code_to_number" in changes else str)]
    fields += [("amount", int), ("kind", enum.Enum("Kind", kinds))]
    fields += [] if "remove_note" in changes else [("memo" if "rename_note" in changes else "note", str)]
    fields += [("held", int)] if "add_held" in changes else []
    fields += [("owner", str)] if "merge_owners" in changes else []
    fields += [("stamp", str, "")]
    fields += [("added", int, 0)] if "add_field" in changes else []
    fields += [("tags", tuple[str, ...] | None, None)] if "add_optional_field" in changes else []
    name, step = "Entry" if "rename_class" in changes else "Row", -1 if "reverse_fields" in changes else 1
    return dataclasses.make_dataclass(name, fields[::step], frozen=True, kw_only=True)


class Classes:
    """The service classes of a pair, and their row classes."""

    def __init__(self, pair: Pair) -> None:
        self._pair = pair
        self.old_row, self.new_row = _row_class(frozenset()), _row_class(pair.changes)
        self._service = functools.cache(self._create_service)
        self.old = self._service("old")

    def new(self, *, is_corrected: bool) -> Any:
        """Return a build of the new class.

        The first has the pair's fault, and a spare table that is new, indexed and unused. The corrected one has
        neither, and its unique index has other entries.
        """
        return self._service("corrected" if is_corrected else "first")

    def cleaned_up(self, *, is_corrected: bool = True) -> Any:
        """Return the new class without its migrations, as it is deployed when they have ended."""
        return self._service(
            "cleaned up" if is_corrected or "unique_code" not in self._pair.changes else "first, cleaned up"
        )

    def _create_service(self, stage: str) -> Any:
        pair, is_new, old_row = self._pair, stage != "old", self.old_row
        changes = pair.changes if is_new else frozenset()
        row_class, timer = self.new_row if is_new else old_row, TIMER_CHANGES[pair.timer]
        argument, setting = timer.new if is_new else timer.old, int if "setting_to_number" in changes else str
        is_migrated = bool(changes.intersection(MIGRATED) - {"setting_to_number"})
        has_down, is_cleaned_up = pair.style == "down", stage.endswith("cleaned up")
        keywords: dict[str, Any] = {"version": 2} if is_new and pair.style != "undeclared" else {}
        if is_cleaned_up:
            keywords["min_version"] = 2
        elif is_new and pair.style == "previous":
            keywords |= {"previous": self.old, "drops": ["owners"] * ("merge_owners" in changes)}
        has_spare_table, second_row = stage == "first" and pair.style != "undeclared", row_class
        if has_third := pair.has_third and is_new and not is_cleaned_up:
            keywords["version"], row_class = 3, _row_class(changes)
        receipt = RenamedReceipt if "rename_fee" in changes else Receipt

        def mistake(place: str, row: Any) -> str:
            if stage != "first" or place != pair.faulty:
                return ""
            if pair.fault == "raises" and row.amount == 700:
                raise ValueError("an amount that the author did not expect")
            return str(IMPURITIES.get(pair.fault, str)())

        def up(row: Any) -> Any:
            fields = pair.up(fields_of(row)) | {"stamp": mistake("up", row)}
            if "merge_owners" in changes:
                fields["owner"] = self.old.owners.get(row.kind.name, "")
            return row_of(second_row, fields)

        def down(row: Any) -> Any:
            mistake("down", row)
            return row_of(old_row, pair.down(fields_of(row)))

        class Generated(replog.Service, **keywords):
            rows = replog.Table[int, row_class](row_version=2 if is_cleaned_up and is_migrated else 1)
            settings = KV[setting](row_version=2 if is_cleaned_up and setting is int else 1)
            if "rename_table" in changes:
                results = replog.Table[int, str](name="fired")
            else:
                fired = replog.Table[int, str]()
            by_size = rows.index(lambda row: pair.is_large(vars(row), is_new=is_new))
            if is_migrated and not is_cleaned_up:
                rows.migrate(to=2, old=old_row, up=up, down=down if has_down else None)
            if has_third:
                rows.migrate(
                    to=3,
                    old=second_row,
                    up=lambda row: row_of(row_class, vars(row) | {"kind": "PLAIN"}),
                    down=lambda row: row_of(second_row, vars(row) | {"kind": row.kind.name}),
                )
            if setting is int and not is_cleaned_up:
                settings.migrate(to=2, old=str, up=int, down=str if has_down else None)
            if "unique_code" in changes:
                by_code = rows.index(
                    lambda row: (row.code, mistake("index", row), stage.startswith("first")), unique=True, since=2
                )
            if has_spare_table:
                spare = replog.Table[int, str]()
                by_text = spare.index(str.lower, since=2)
            if "add_table" in changes:
                notes = replog.Table[int, str]()
            if "add_part" in changes:
                flags = KV[bool]()

            if "merge_owners" in pair.changes - changes:
                owners = replog.Table[str, str]()

                @replog.command
                def set_owners(self) -> None:
                    self.owners.update(OWNERS)

            if pair.has_queue:
                charges = Queue[int, receipt]()

                @charges.on_done
                def charged(self, job: Job[int], result: receipt) -> None:
                    self._add(job.value, *vars(result).values())

            if "add_held" in changes:

                @replog.command
                def hold(self, key: int) -> None:
                    row = self.rows[key]
                    self.rows[key] = dataclasses.replace(row, amount=row.amount - 1, held=row.held + 1)

            @replog.command
            def put(self, rows: dict[int, row_class]) -> None:
                self.rows.update(rows)

            def _add(self, key: int, amount: int) -> None:
                self.rows[key] = dataclasses.replace(self.rows[key], amount=self.rows[key].amount + amount)

            if "add_parameter" in changes:

                @replog.command
                def add(self, key: int, amount: int, times: int = 1) -> None:
                    self._add(key, amount * times)

            else:

                @replog.command
                def add(self, key: int, amount: int) -> None:
                    self._add(key, amount)

            if "add_command" in changes:

                @replog.command
                def discard(self, key: int) -> None:
                    self.rows.pop(key, None)

            if "add_query" in changes:

                @replog.query
                def size(self) -> int:
                    return len(self.rows)

            @replog.command
            def move(self, key: int, to: int) -> None:
                self.rows[to] = self.rows.pop(key)

            @replog.command
            def remove(self, key: int) -> None:
                del self.rows[key]

            @replog.command
            def remind(self, key: int, value: argument) -> None:
                self.after(timedelta(days=1), self._fire, key, value)

            @replog.command
            def _fire(self, key: int, value: argument) -> None:
                results_of(self)[key] = repr(timer.meaning(value))

            @replog.command
            def visit_later(self, key: int) -> None:
                self.after(timedelta(minutes=1), self._visit, key)

            @replog.command
            def _visit(self, key: int) -> None:
                if (row := self.rows.get(key)) is not None:
                    self.rows[key] = row
                results_of(self)[-key] = "visited"

            @replog.query
            def indexed(self, name: str) -> list[int]:
                return [key for key, _ in getattr(self, name).scan()]

        return Generated
