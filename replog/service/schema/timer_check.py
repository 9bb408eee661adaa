"""Finds the pending timers that a deploy, a rollback or an activation would break.

A timer stores the name of its command and the arguments that differ from their defaults. It is broken if the new code
lacks the command, cannot decode the arguments, or reads another meaning into them. A timer that the old code could not
run either does not count.

A timer's name starts with its command, so the check reads only the timers of the commands whose parameters have
changed, and stops at the first broken one. It runs none of the user's code.

An activation runs the check inside ``apply``, so all releases must agree on its result. Below cluster version 12 it
therefore overlooks some changes. The *strict* check also compares the kinds of containers, the members of enums and
flags, and whether an int has an equal float.
"""

import ast
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Any, Final, NamedTuple

import attrs
import msgspec

from replog.service.calls.methods import decode_request
from replog.service.values.value_codecs import INT, pack

from .checked_state import CheckedState
from .description import UNTIL, key_for
from .facts import CHOICE, FLAGS, MAPPINGS, OPTIONAL, RECORD, SEQUENCES, TUPLE, UNION, Facts, Type, accepts, type_at

ACTIVATION_TIMERS_MAX: Final = 5_000
"""An activation reads at most this many timers of a changed command, because it blocks a running node."""


_INTEGERS: Final = (int, msgspec.msgpack.Ext)
_STORED_AS: Final[Mapping[str, tuple[type, ...]]] = {
    **dict.fromkeys(("str", "Decimal", "datetime", "date", "time"), (str,)),
    **dict.fromkeys(("int", "timedelta", FLAGS), _INTEGERS),
    **dict.fromkeys(("bytes", "UUID"), (bytes,)),
    "float": (float, int),
    "bool": (bool,),
    "None": (type(None),),
}
_CONTAINERS: Final = {
    RECORD: RECORD,
    **dict.fromkeys(MAPPINGS, "a dict"),
    **dict.fromkeys(("list", "tuple"), "a sequence"),
    **dict.fromkeys(("set", "frozenset"), "a set"),
}


class BrokenTimers(NamedTuple):
    """A command whose pending timers would break. ``problem`` has none of their arguments, so it can be logged."""

    command: str
    problem: str

    def __str__(self) -> str:
        return f"pending timers call {self.command}, {self.problem}"


def broken_timers(
    view: CheckedState,
    before: Mapping[str, Facts],
    after: Mapping[str, Facts],
    count_max: int | None = None,
    *,
    is_strict: bool = True,
) -> Iterator[BrokenTimers]:
    """Compare two sets of methods, and yield each command that has a timer which only ``before`` can run.

    A changed command with more than ``count_max`` timers counts as broken.
    """
    for name, (old, new) in changed_forms(before, after).items():
        untils = [int(key.partition(UNTIL)[2]) for key in (*old, *new) if UNTIL in key]
        changes = {caller: _change(old, new, name, caller, is_strict) for caller in sorted({1, *untils}, reverse=True)}
        if any(changes.values()):
            payloads = view.timer_payloads(pack((name, None))[:-1])
            if problem := _first_problem(payloads, changes, count_max, is_strict):
                yield BrokenTimers(name, problem)


def changed_forms(
    before: Mapping[str, Facts], after: Mapping[str, Facts]
) -> dict[str, tuple[dict[str, Facts], dict[str, Facts]]]:
    """Return the old and the new forms of each method of ``before`` that differs in ``after``, sorted by name."""
    if before == after:
        return {}
    old = _forms_by_name(before)
    new = _forms_by_name(after)
    return {name: (forms, new.get(name, {})) for name, forms in sorted(old.items()) if forms != new.get(name)}


def _forms_by_name(methods: Mapping[str, Facts]) -> dict[str, dict[str, Facts]]:
    """Group the forms of the methods by name, and leave out their results, which no timer reads."""
    grouped: dict[str, dict[str, Facts]] = {}
    for key, facts in methods.items():
        inputs = {path: fact for path, fact in facts.items() if not path.startswith("result")}
        grouped.setdefault(key.partition(UNTIL)[0], {})[key] = inputs
    return grouped


class _Change(NamedTuple):
    """The parameters of a command before and after a change. If ``new`` is a text, it says why the command is gone."""

    old: Type
    new: Type | str


def _change(
    before: Mapping[str, Facts], after: Mapping[str, Facts], name: str, caller: int, is_strict: bool
) -> _Change | None:
    """Return the change for the timers that version ``caller`` has set, or None if none of them can break."""
    old_key = key_for(before, name, caller)
    new_key = key_for(after, name, caller)
    if old_key not in before or before[old_key]["kind"].text != "command":
        return None
    old = type_at(before[old_key], "arguments")
    if new_key not in after or after[new_key]["kind"].text != "command":
        return _Change(old, "which is no longer a command")
    if UNTIL in old_key and UNTIL not in new_key:  # the same types may have another meaning in the newer form
        return _Change(old, f"whose form for versions below {old_key.partition(UNTIL)[2]} was removed")
    new = type_at(after[new_key], "arguments")
    return None if accepts(new, old, may_gain_defaults=False, may_round=not is_strict) else _Change(old, new)


def _first_problem(
    payloads: Iterable[bytes], changes: dict[int, _Change | None], count_max: int | None, is_strict: bool
) -> str:
    """Return why the first broken timer breaks. ``changes`` has each form by its first version, newest first."""
    for count, payload in enumerate(payloads):
        if count == count_max:
            return f"whose parameters have changed, and an activation checks at most {count_max:,} such timers"
        try:
            request = decode_request(payload)
            change = next((one for first, one in changes.items() if first <= request.version), changes[1])
            if change is None:
                continue
            before = _meanings(change.old, request.arguments, is_strict)
        except ValueError, RecursionError:
            continue  # it was already broken
        if isinstance(change.new, str):
            return change.new
        try:
            after = _meanings(change.new, request.arguments, is_strict)
        except ValueError as error:
            return f"whose {error}"
        for path, was in before.items():
            if (now := after.get(path, was)).text != was.text:
                return f"whose {path} was {was.text} and would be {now.text}"
            if now != was:
                return f"whose {path} would have another value"
    return ""


class _Meaning(NamedTuple):
    """How a type reads one stored value. ``text`` is for messages. ``detail`` reveals the value, so none has it."""

    text: str
    detail: object = None


class _Value(NamedTuple):
    """One value in a timer's arguments, as msgpack decodes it, with the type that reads it."""

    path: str
    own: Type
    plain: Any


def _meanings(root: Type, arguments: Any, is_strict: bool) -> dict[str, _Meaning]:
    """Return how a type reads each value in a timer's arguments, by path. Raise ``ValueError`` if it cannot."""
    found = {}
    values = [_Value("arguments", root, arguments)]
    for value in values:  # a breadth-first walk: the list grows by the values that each one contains
        path, own, plain = value
        if own.default is not None and ascii(plain) == own.default:
            found[path] = _Meaning("equal to its default, so that cancel would miss the timer")
            continue
        if own.kind == OPTIONAL:
            found[path] = _Meaning("None")
            if plain is not None:
                values.append(_Value(path, own.parts["[0]"], plain))
        elif own.kind == RECORD and type(plain) is dict:
            _check_field_names(value)
            for step, part in own.parts.items():
                name = step[1:]
                if name in plain:
                    values.append(_Value(path + step, part, plain[name]))
                elif part.is_required:
                    raise ValueError(f"{path}{step} is required, and the timers lack it")
                else:
                    found[path + step] = _Meaning(f"the default {part.default}")
                    if is_strict:
                        values += _default_of(f"{path}{step}'s default", part)
        elif (items := _items_of(value)) is not None:
            values += items
        else:
            found[path] = _scalar_meaning(value)
        if is_strict and (meaning := _strict_meaning(own, plain)):
            found[path] = meaning
    return found


def _check_field_names(record: _Value) -> None:
    """Raise ``ValueError`` if a stored record has a field that its type lacks, or would not write like that."""
    for step, dropped in record.own.dropped.items():
        stored = ascii(record.plain[step[1:]]) if step[1:] in record.plain else None
        if stored != dropped.default:
            raise ValueError(
                f"{record.path}{step} is dropped, so that cancel would miss a timer that has a value there"
            )
    known = {*record.own.parts, *record.own.dropped}
    removed = [str(name) for name in record.plain if f".{name}" not in known]
    if removed:
        raise ValueError(f"{record.path}.{min(removed)} was removed")


def _items_of(value: _Value) -> list[_Value] | None:
    """Return what a union, sequence, tuple or mapping contains. Return None for another type, or if it does not fit."""
    path, own, plain = value
    kind = own.kind
    parts = own.parts
    if type(plain) is not list:
        return None
    if kind == UNION and len(plain) == 2:
        tag, content = plain
        member = parts.get(f"({tag})")
        return None if member is None else [_Value(path, member, content)]
    if kind in SEQUENCES:
        return [_Value(f"{path}[{at}]", parts["[0]"], item) for at, item in enumerate(plain)]
    if kind.startswith(TUPLE) and len(plain) == len(parts):
        return [_Value(f"{path}[{at}]", parts[f"[{at}]"], item) for at, item in enumerate(plain)]
    if kind in MAPPINGS and all(map(_is_pair, plain)):
        items = []
        for at, (key, item) in enumerate(plain):
            items.append(_Value(f"{path}[{at}][0]", parts["[0]"], key))
            items.append(_Value(f"{path}[{at}][1]", parts["[1]"], item))
        return items
    return None


def _is_pair(plain: Any) -> bool:
    return type(plain) is list and len(plain) == 2


def _scalar_meaning(value: _Value) -> _Meaning:
    """Return how a type reads a value that has no parts to compare. Raise ``ValueError`` if the value does not fit."""
    path, own, plain = value
    kind = own.kind
    cls = type(plain)
    if kind == CHOICE and f" == {plain!a}" in own.parts:
        return _Meaning("a number" if cls is int else cls.__name__)
    if cls in _STORED_AS.get(kind, ()):
        return _Meaning("a number" if kind in ("int", "float") else kind)
    if kind in (RECORD, UNION, CHOICE, *MAPPINGS, *SEQUENCES, *_STORED_AS) or kind.startswith(TUPLE):
        raise ValueError(f"{path} has a value that is not {own.annotation}")
    return _Meaning(kind)


def _default_of(path: str, field: Type) -> list[_Value]:
    """Return a field's stored default as one more value to compare, since 1 may be an int or a ``timedelta``."""
    with suppress(ValueError):  # no default is stored, or it contains a float that is not finite
        default = ast.literal_eval(field.default or "unknown")
        return [_Value(path, attrs.evolve(field, default=None), default)]
    return []


def _strict_meaning(own: Type, plain: Any) -> _Meaning | None:
    """Return what only the strict check knows about a value that fits its type, if anything."""
    kind = "tuple" if own.kind.startswith(TUPLE) else own.kind
    if kind in _CONTAINERS:
        return _Meaning(_CONTAINERS[kind], len(plain))
    if kind == "float" and type(plain) is int and float(plain) != plain:
        return _Meaning("a rounded number")
    if kind == CHOICE and own.parts[f" == {plain!a}"].kind != ascii(plain):  # it is stored by name, not by value
        return _Meaning("a member of an enum")
    if kind == FLAGS:  # flags are stored by number, so their names say what the number means
        bits = INT.structure(plain)
        numbers = {name: int(flag.kind) for name, flag in own.parts.items()}
        return _Meaning(FLAGS, {name: number for name, number in numbers.items() if number & bits})
    return None
