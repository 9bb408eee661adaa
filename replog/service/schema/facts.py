"""Describes a type as a flat list of *facts*, such as ``row.price`` is ``int``, which needs none of its classes.

New code must keep every fact, and may add only those that old values satisfy: a field with a default, or a member of an
enum or union. Nodes store the paths and texts, so no release may change them.
"""

import enum
import math
import re
import zlib
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final, NamedTuple

import attrs
import msgspec

from replog.service.values import keys, value_codecs
from replog.service.values.record_codecs import Field, Keyed, Record
from replog.service.values.record_kinds import kind_of
from replog.service.values.value_codecs import Shape

RECORD: Final = "a record"
CHOICE: Final = "a choice"
FLAGS: Final = "a set of flags"
UNION: Final = "a union"
OPTIONAL: Final = "optional"
TUPLE: Final = "a tuple of "
SEQUENCES: Final = ("list", "tuple", "set", "frozenset")
MAPPINGS: Final = ("dict", "frozendict")
REMOVED: Final = "was removed"
DROPPED: Final = "dropped"
WITH_DEFAULT: Final = " with the default "
_OF_TYPE: Final = " of the type "
_STEP_STARTS: Final = ".[( "
_KEYED: Final = "TypedDict "
_POSITION: Final = "'s position"
_LEVELS_UP: Final = re.compile(r"the type ([0-9]+) levels up")
_DESCRIBED_AT: Final = "the type at "
_PATHS_MAX: Final = 2_000
_ADDED_FIELDS: Final = "_replog_added_fields"
"""The attribute in which a row class of replog lists the fields that an earlier release lacks. They always count as
additions, so that a node can go back to that release even if it has never run it."""


class Fact(NamedTuple):
    text: str
    required_by: str = ""
    """For a field without a default, the path of its record. Stored records lack the field, so it cannot be added."""
    is_addition: bool = False
    """Whether a deploy added the fact without a new version."""
    code: str = ""
    """The annotation and default as Python code. Advice quotes it, and no check compares it.

    A dropped field has no annotation. In a stored description, a checksum of the facts that it had takes that place.
    """


Facts = dict[str, Fact]
"""The facts by path."""


def folding_for(shape: Shape) -> dict[Shape, str] | None:
    """Return the ``described`` argument of ``facts_of``: ``{}`` if the type has over 2,000 paths, and otherwise None.

    With records that contain each other, such as those of a syntax tree, the number of paths grows factorially.
    """
    paths: list[tuple[Shape, ...]] = [(shape,)]
    for *outer, last in paths:
        if len(paths) > _PATHS_MAX:
            return {}
        paths += [] if last in outer else [(*outer, last, part) for part in last.parts]
    return None


def facts_of(
    shape: Shape, path: str, outer: tuple[Shape, ...] = (), described: dict[Shape, str] | None = None
) -> Iterator[tuple[str, Fact]]:
    """Yield a path and a fact for a type and for each type nested in it.

    ``path`` locates the type, as in ``row.owner``. ``outer`` holds the enclosing types, to detect recursion. With
    ``described``, which collects the path of each record, a record is described only where it first occurs.
    """
    inner = (*outer, shape)
    marker = _KEYED if isinstance(shape, Keyed) else ""

    def with_parts(kind: str) -> Iterator[tuple[str, Fact]]:
        yield path, Fact(kind, code=shape.name)
        for position, part in enumerate(shape.parts):
            yield from facts_of(part, f"{path}[{position}]", inner, described)

    if shape in outer:
        yield path, Fact(f"the type {len(outer) - outer.index(shape)} levels up", code=shape.name)
        return
    match shape:
        case Record() if described is not None and described.setdefault(shape, path) != path:
            yield path, Fact(_DESCRIBED_AT + described[shape], code=marker + shape.name)
        case Record() if not path.startswith("key"):
            yield path, Fact(RECORD, code=marker + shape.name)
            for field in shape.fields:
                is_addition = field.name in getattr(shape.classes[0], _ADDED_FIELDS, ())
                for at, fact in field_facts(field, path, inner, described):
                    yield at, fact._replace(is_addition=True) if is_addition else fact
            for name in sorted(shape.dropped):
                yield f"{path}.{name}", _dropped_fact(shape.fillers.get(name))
        case Record():  # in a key, a named tuple is stored by position
            yield from with_parts(f"{TUPLE}{len(shape.parts)}")
            for position, field in enumerate(shape.fields):
                yield f"{path}.{field.name}{_POSITION}", Fact(str(position))
        case value_codecs.Choice():
            yield from _choice_facts(shape, path)
        case value_codecs.Union():
            yield path, Fact(UNION, code=shape.name)
            for member in shape.parts:
                yield from facts_of(member, f"{path}({member.name})", inner, described)
        case value_codecs.Fixed():
            yield from with_parts(f"{TUPLE}{len(shape.parts)}")
        case value_codecs.Nullable():
            yield from with_parts(OPTIONAL)
        case _:
            yield from with_parts(shape.name.partition("[")[0])


def _dropped_fact(filler: Field | None) -> Fact:
    """Describe a dropped field, with its placeholder value if it has one."""
    if filler is None:
        return Fact(DROPPED)
    packed = filler.default or b""
    kind = signature_at(dict(facts_of(filler.shape, "value")), "value")
    text = f"{DROPPED}{WITH_DEFAULT}{_unpack_default(packed)!a}{_OF_TYPE}{kind}"
    return Fact(text, code=f" = {_literal(filler.shape.structure(value_codecs.unpack(packed)))}")


def _choice_facts(shape: value_codecs.Choice, path: str) -> Iterator[tuple[str, Fact]]:
    """Yield a fact for an enum or a ``Literal``, and one for each of its members."""
    yield path, Fact(FLAGS if isinstance(shape, value_codecs.Bits) else CHOICE, code=shape.name)
    for value in (*shape.values, *shape.aliases):
        name, content = (value.name, value.value) if isinstance(value, enum.Enum) else (value, value)
        yield f"{path} == {name!a}", Fact(ascii(content) if _is_described(content, path) else "a member")


def field_facts(
    field: Field, path: str, outer: tuple[Shape, ...] = (), described: dict[Shape, str] | None = None
) -> Iterator[tuple[str, Fact]]:
    """Yield the facts of a field or parameter. ``path`` locates the record that has it."""
    (at, own), *rest = facts_of(field.shape, f"{path}.{field.name}", outer, described)
    text = own.text
    code = own.code
    if field.default and not field.is_always_stored:
        text += f"{WITH_DEFAULT}{_unpack_default(field.default)!a}"
        with suppress(Exception):  # it runs the user's constructors, and only advice needs the result
            code += f" = {_literal(field.shape.structure(value_codecs.unpack(field.default)))}"
    yield at, Fact(text, path if field.is_required or field.is_always_stored else "", code=code)
    yield from rest


def _unpack_default(packed: bytes) -> Any:
    """Decode a default into values whose ``repr`` is the same in every process."""
    return msgspec.msgpack.decode(packed, ext_hook=lambda _code, data: int.from_bytes(data, signed=True))


def _literal(value: Any) -> str:
    """Return Python code for a value. It is the same in every process."""
    cls = type(value)
    if isinstance(value, enum.Enum):
        return f"{cls.__name__}({value.value})" if isinstance(value, enum.Flag) else f"{cls.__name__}.{value.name}"
    if kind := kind_of(cls):
        arguments = (f"{field.alias}={_literal(getattr(value, field.name))}" for field in kind.fields(cls))
        return f"{cls.__name__}({', '.join(arguments)})"
    match value:
        case frozendict():
            return f"frozendict({_literal(dict(value))})"
        case dict():
            return f"{{{', '.join(f'{_literal(key)}: {_literal(item)}' for key, item in value.items())}}}"
        case set():
            return f"set([{', '.join(sorted(map(_literal, value)))}])"
        case frozenset():
            return f"frozenset([{', '.join(sorted(map(_literal, value)))}])"
        case list():
            return f"[{', '.join(map(_literal, value))}]"
        case tuple([only]):
            return f"({_literal(only)},)"
        case tuple():
            return f"({', '.join(map(_literal, value))})"
        case float() if cls is float and not math.isfinite(value):
            return f"float('{value}')"
    return re.sub(r"\bdatetime\.(?=[a-z]+[(.])", "", repr(value)) if cls.__module__ == "datetime" else ascii(value)


def _is_described(value: object, path: str) -> bool:
    """Return whether the facts include the value of an enum member. A key stores the value, and a row the name."""
    try:
        return isinstance(value, (int, str)) or (path.startswith("key") and bool(keys.encode(value)))
    except TypeError, ValueError:
        return False


# --- comparing ---


def differences(before: Facts, after: Facts, oldest: int = 1) -> Iterator[tuple[str, str]]:
    """Yield the path and the rest of a sentence for each change that is not an addition.

    ``oldest`` is the ``min_version`` of the new code, up to which it needs no migration.
    """
    dropped = [path for path in before if path in after and (is_dropped(before[path]) or is_dropped(after[path]))]
    for path in dropped:
        if problem := _dropping_problem(before, after, path):
            yield path, problem
    before, after = (_without(facts, dropped) for facts in (before, after))
    for path, fact in before.items():
        if path not in after:
            is_finished = path.startswith("the migration") and int(path.rpartition(" ")[2]) <= oldest
            if not (is_finished or path.endswith(_POSITION)):  # a key's field can be renamed
                yield path, REMOVED
        elif after[path].text != fact.text:
            yield path, f"was {fact.text} and is now {after[path].text}"
        elif after[path].required_by and not fact.required_by:
            yield path, "was optional and is now required"
    for path, fact in after.items():
        if path not in before and fact.required_by in before:
            yield path, "is new" if path.startswith("the ") else "is new and has no constant default"


def is_dropped(fact: Fact) -> bool:
    return fact.text.startswith(DROPPED)


def _without(facts: Facts, fields: list[str]) -> Facts:
    """Return the facts that describe neither one of these fields nor a type inside them."""
    inside = tuple(field + start for field in fields for start in _STEP_STARTS)
    return {path: fact for path, fact in facts.items() if not f"{path} ".startswith(inside)} if fields else facts


def _dropping_problem(before: Facts, after: Facts, path: str) -> str:
    """Check a field that is dropped, or that a rollback brings back. Return the rest of a sentence, or ""."""
    old = before[path]
    new = after[path]
    if is_dropped(old) and is_dropped(new):
        return "" if old.text == new.text else f"was {old.text} and is now {new.text}"
    if is_dropped(new):
        return _filler_problem(new, before, path)
    had = old.code.partition(" = ")[0]
    if had not in ("", history_at(after, path)) or _filler_problem(old, after, path):
        return "was dropped with another type or default, which rows may still have"
    return ""


def _filler_problem(dropped: Fact, facts: Facts, path: str) -> str:
    """Return why code with the field at ``path`` cannot read what code with the fact ``dropped`` writes, or ""."""
    if dropped.text == DROPPED:
        return "is dropped without a value, which older code needs" if facts[path].required_by else ""
    if not facts[path].required_by:
        return "is dropped with a value, which older code does not need"
    value, _, kind = dropped.text.partition(WITH_DEFAULT)[2].rpartition(_OF_TYPE)
    if facts[path].text == OPTIONAL and value == "None":
        return ""
    path += "[0]" if facts[path].text == OPTIONAL else ""
    is_empty = value == "[]" and facts[path].text in (*SEQUENCES, *MAPPINGS)
    is_member = facts[path].text == CHOICE and f"{path} == {value}" in facts
    return (
        "" if is_empty or is_member or kind == signature_at(facts, path) else "is dropped with a value of another type"
    )


def signature_at(facts: Facts, path: str) -> str:
    """Return a text that is equal for equal types, whatever their paths and their own defaults."""
    kind = facts[path].text.partition(WITH_DEFAULT)[0]
    inside = facts_under(facts, *(path + start for start in _STEP_STARTS))
    parts = sorted((at.removeprefix(path), fact.text, bool(fact.required_by)) for at, fact in inside.items())
    return f"{kind} {zlib.crc32(ascii(parts).encode()):08x}" if parts else kind


def history_at(facts: Facts, path: str) -> str:
    """Return the checksum by which a dropped field remembers its type and default. Only that field may come back."""
    if is_dropped(facts[path]):
        return facts[path].code.partition(" = ")[0]
    return f"{zlib.crc32(f'{facts[path].text} {signature_at(facts, path)}'.encode()):08x}"


def facts_under(facts: Facts, *roots: str) -> Facts:
    """Return the facts whose paths start with one of ``roots``."""
    return {path: fact for path, fact in facts.items() if path.startswith(roots)}


def outermost(found: list[tuple[str, str]]) -> list[tuple[str, str]]:
    """Leave out the differences that lie within an earlier one, such as the fields of a removed record."""
    kept: list[tuple[str, str]] = []
    for path, problem in found:
        if not any(path.startswith((f"{one}.", f"{one}[", f"{one}(", f"{one} ")) for one, _ in kept):
            kept.append((path, problem))
    return kept


def is_extension(old: Shape, new: Shape) -> bool:
    """Return whether ``new`` equals ``old``, except for added fields with defaults and members of enums and unions."""
    return not any(differences(dict(facts_of(old, "value")), dict(facts_of(new, "value"))))


# --- as a tree ---


@attrs.define(eq=False)
class Type:
    """The facts of a type as a tree. The tree of a recursive type has a cycle.

    Attributes:
        kind: The fact's text without the default.
        default: The text of the stored default, or None.
        annotation, default_code: The two halves of ``Fact.code``.
        is_keyed: Whether the record is a ``TypedDict``.
        parts: The nested types, by what they add to the path: ``.field``, ``[0]``, ``(Member)`` or `` == 'NAME'``.
        dropped: The dropped fields of a record, by step. The ``default`` of each is its placeholder value.
    """

    kind: str
    default: str | None
    is_required: bool
    annotation: str
    default_code: str
    is_keyed: bool = False
    parts: dict[str, Type] = attrs.field(factory=dict, repr=False)
    dropped: dict[str, Type] = attrs.field(factory=dict, repr=False)


def type_at(facts: Facts, root: str) -> Type:
    """Return the type that has the path ``root``."""
    chains: dict[str, list[Type]] = {}
    paths = facts_under(facts, root)
    for path in sorted(paths, key=lambda path: sum(map(path.count, _STEP_STARTS))):  # outer types first, else in order
        fact = facts[path]
        kind, has_default, default = fact.text.partition(WITH_DEFAULT)
        annotation, _, default_code = fact.code.removeprefix(_KEYED).partition(" = ")
        own = Type(kind, default if has_default else None, bool(fact.required_by), annotation or kind, default_code)
        own.is_keyed = fact.code.startswith(_KEYED)
        backwards = range(len(path) - 1, 0, -1)
        cut = next((at for at in backwards if path[at] in _STEP_STARTS and path[:at] in chains), 0)
        outer = chains[path[:cut]] if cut else []
        levels = _LEVELS_UP.fullmatch(kind)
        if levels and 0 < int(levels[1]) <= len(outer):
            own.kind = outer[-int(levels[1])].kind
            own.parts = outer[-int(levels[1])].parts
            own.dropped = outer[-int(levels[1])].dropped
        if outer and kind == DROPPED:
            own.default = default.rpartition(_OF_TYPE)[0] or None
            outer[-1].dropped[path[cut:]] = own
        elif outer:
            outer[-1].parts[path[cut:]] = own
        chains[path] = [*outer, own]
    for *_, own in chains.values():
        if own.kind.startswith(_DESCRIBED_AT) and (first := chains.get(own.kind.removeprefix(_DESCRIBED_AT))):
            own.kind = first[-1].kind
            own.parts = first[-1].parts
            own.dropped = first[-1].dropped
    return chains[root][0]


def accepts(
    new: Type, old: Type, *, may_gain_defaults: bool, may_round: bool = True, _seen: set[tuple[int, int]] | None = None
) -> bool:
    """Return whether ``new`` decodes every value of ``old`` unchanged, as ``int | None`` does an ``int``.

    With ``may_gain_defaults``, a field may also be dropped or come back, as a caller's arguments allow.
    With ``may_round``, an ``int`` may become a ``float``, although some ints above 2**53 have no equal float.
    """
    if new.kind == OPTIONAL != old.kind:
        new = new.parts["[0]"]
    seen = set() if _seen is None else _seen
    if (pair := (id(new.parts), id(old.parts))) in seen:  # any difference in it decides the whole comparison
        return True
    seen.add(pair)
    if new.kind != old.kind and not (may_round and (old.kind, new.kind) == ("int", "float")):
        return False
    if not may_gain_defaults and _dropped_values(new) != _dropped_values(old):
        return False
    filled = {step for step, part in old.dropped.items() if part.default is not None}
    lacks_required = any(part.is_required for step, part in new.parts.items() if step not in {*old.parts, *filled})
    if lacks_required or not old.dropped.keys() <= {*new.dropped, *new.parts}:
        return False
    return all(
        (other := new.parts.get(step)) is not None
        and (other.default == part.default or (may_gain_defaults and part.default is None))
        and other.is_required <= part.is_required
        and accepts(other, part, may_gain_defaults=may_gain_defaults, may_round=may_round, _seen=seen)
        for step, part in old.parts.items()
        if step not in new.dropped
    )


def _dropped_values(record: Type) -> dict[str, str | None]:
    return {step: part.default for step, part in record.dropped.items()}
