"""Generates a pair of service versions from a seed, and builds their classes.

A row is a plain dict here. ``Pair.up`` and ``Pair.down`` say what the change means, and both the model and the
generated migration use them.
"""

import dataclasses
import enum
import functools
from collections.abc import Callable
from datetime import timedelta
from random import Random
from typing import Any, NamedTuple

import replog
from replog.recipes import KV

Fields = dict[str, Any]
Right = enum.Flag("Right", {"READ": 1, "WRITE": 2})
SwappedRight = enum.Flag("Right", {"READ": 2, "WRITE": 1})
Point = dataclasses.make_dataclass("Point", [("x", int)], frozen=True)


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
MIGRATED = ("rename_note", "remove_note", "code_to_number", "fewer_kinds", "setting_to_number")
VERSIONED = (*MIGRATED, "unique_code")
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


@dataclasses.dataclass(frozen=True)
class Pair:
    """A change to a service.

    Attributes:
        style: How the new class declares it: with ``previous=``, with ``down=`` and ``since=``, or not at all.
    """

    changes: frozenset[str]
    style: str
    timer: str

    @classmethod
    def draw(cls, random: Random) -> "Pair":
        changes = frozenset(random.sample(CHANGES, random.choice((1, 1, 2, 2, 3, 4))))
        styles = ("previous", "down") if changes.intersection(VERSIONED) else ("previous", "undeclared", "undeclared")
        timer = random.choice(list(TIMER_CHANGES)[1:]) if "timer" in changes else "none"
        compatible = {change for change in COMPATIBLE if random.random() < 0.5}
        return cls(changes | compatible, random.choice(styles), timer)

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
    return {name: one for name, one in vars(row).items() if name not in ("added", "tags")} | {"kind": row.kind.name}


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

    def new(self, *, has_spare_table: bool = False) -> Any:
        """Return the new class. A spare table is new, indexed and unused, so a later deploy may remove it again."""
        return self._service("new", has_spare_table)

    def cleaned_up(self) -> Any:
        """Return the new class without its migrations, as it is deployed when they have ended."""
        return self._service("cleaned up")

    def _create_service(self, stage: str, has_spare_table: bool = False) -> Any:
        pair, is_new, old_row = self._pair, stage != "old", self.old_row
        changes = pair.changes if is_new else frozenset()
        row_class, timer = self.new_row if is_new else old_row, TIMER_CHANGES[pair.timer]
        argument, setting = timer.new if is_new else timer.old, int if "setting_to_number" in changes else str
        is_migrated = bool(changes.intersection(MIGRATED) - {"setting_to_number"})
        has_down, is_cleaned_up = pair.style == "down", stage == "cleaned up"
        keywords: dict[str, Any] = {"version": 2} if is_new and pair.style != "undeclared" else {}
        if is_cleaned_up:
            keywords["min_version"] = 2
        elif is_new and pair.style == "previous":
            keywords["previous"] = self.old

        def up(row: Any) -> Any:
            return row_of(row_class, pair.up(fields_of(row)))

        def down(row: Any) -> Any:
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
            if setting is int and not is_cleaned_up:
                settings.migrate(to=2, old=str, up=int, down=str if has_down else None)
            if "unique_code" in changes:
                by_code = rows.index(lambda row: row.code, unique=True, since=2)
            if has_spare_table:
                spare = replog.Table[int, str]()
                by_text = spare.index(str.lower, since=2)
            if "add_table" in changes:
                notes = replog.Table[int, str]()
            if "add_part" in changes:
                flags = KV[bool]()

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
