"""Writes the Python code that ``replog schema check`` proposes: copies of old classes, and conversions between types.

The old classes no longer exist, so it works from their stored description (``schema.facts``). It writes ``TODO`` for a
value that it cannot derive. A guess that can lose or falsify data is written as ``TODO(guess)``. The check fails
until the user has replaced each ``TODO``.
"""

import ast
import builtins
import inspect
import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Any, Final

from replog.service.calls.rejections import shape_of
from replog.service.schema import facts
from replog.service.schema.facts import (
    CHOICE,
    FLAGS,
    MAPPINGS,
    OPTIONAL,
    RECORD,
    SEQUENCES,
    TUPLE,
    UNION,
    Type,
    accepts,
)
from replog.service.values.annotations import known_classes
from replog.service.values.lazy_annotations import resolved
from replog.service.values.record_codecs import Field
from replog.service.values.record_kinds import is_model
from replog.service.values.source_code import is_plain_name

TODO: Final = "TODO"
_CASTS: Final = ("str", "int", "float", "Decimal")
_ROUNDING_CASTS: Final = (("Decimal", "int"), ("Decimal", "float"), ("float", "int"), ("int", "float"))
_MODULES: Final = ("attrs", "enum", "pydantic", "replog")
_STANDARD_NAMES: Final = {
    **dict.fromkeys(("date", "datetime", "time", "timedelta", "timezone", "tzinfo"), "datetime"),
    **dict.fromkeys(("Any", "Literal", "NotRequired", "TypedDict"), "typing"),
    "Decimal": "decimal",
    "UUID": "uuid",
}


def is_class(own: Type) -> bool:
    """Return whether a type is a record or an enum."""
    return own.kind in (RECORD, CHOICE, FLAGS) and not own.annotation.startswith("Literal[")


def is_same(one: Type, other: Type) -> bool:
    """Return whether two types are stored alike, and their classes have the same names."""
    is_alike = accepts(one, other, may_gain_defaults=False) and accepts(other, one, may_gain_defaults=False)
    return is_alike and {own.annotation for own in walk(one)} == {own.annotation for own in walk(other)}


def walk(root: Type) -> list[Type]:
    """Return a type and the types nested in it, once each."""
    found = [root]
    for own in found:
        found += [part for step, part in own.parts.items() if part not in found and not step.startswith(" ")]
    return found


def classes_of(root: Type) -> list[Type]:
    """Return the records and enums in a type, including the type itself."""
    return [own for own in walk(root) if is_class(own)]


def is_among(cls: Type, others: Iterable[Type]) -> bool:
    """Return whether one of ``others`` is the same class, with the same name and content."""
    return any(one.annotation == cls.annotation and is_same(one, cls) for one in others)


def pair_by_type(old: Mapping[str, Type], new: Mapping[str, Type]) -> dict[str, str]:
    """Map each field of ``new`` to the field of ``old`` that has its name, or that it has probably replaced.

    A field counts as renamed if it is the only one that was removed while one was added, or the only one of its type.
    """
    pairs = {step: step for step in new if step in old}
    removed = [step for step in old if step not in new]
    added = [step for step in new if step not in old]
    if len(removed) == len(added) == 1:
        return pairs | {added[0]: removed[0]}
    for step in added:
        alike = [one for one in removed if old[one].annotation == new[step].annotation]
        added_alike = [one for one in added if new[one].annotation == new[step].annotation]
        if len(alike) == len(added_alike) == 1:
            pairs[step] = alike[0]
    return pairs


def mark_if_replaced(code: str, old: tuple[str, Type], new: tuple[str, Type]) -> str:
    """Mark the conversion of a field or parameter whose name and type have both changed. Each is given with its type.

    Its unit has then often changed too, as from ``cents: int`` to ``amount: Decimal``.
    """
    old_name, old_type = old
    new_name, new_type = new
    is_replaced = old_name != new_name and not is_same(old_type, new_type)
    return f"{TODO}({code})" if is_replaced and not code.startswith(TODO) else code


class CodeWriter:
    """Writes annotations and conversions for old types, and collects the copies of old classes that they need.

    Args:
        current: The classes of the new code. An old class that is among them needs no copy.
        version: The version of the old types, which ends the name of each copy.
        copies: The expressions for the old classes that the code already has, by their names.
    """

    def __init__(self, current: list[Type], version: int, copies: Mapping[str, str] = {}) -> None:
        self._current = current
        self._suffix = f"V{version}"
        self._copies = dict(copies)
        """The name of each copy, by the name of the old class."""
        self._unfinished: set[str] = set()
        """The copies that are being defined. An annotation that names one of them must be quoted."""
        self.models: set[str] = set()
        """The names of the copies that are pydantic models."""
        self.definitions: list[str] = []
        """The statements that define the copies, in the order in which they must run."""

    # --- old types ---

    def annotation(self, old: Type) -> str:
        """Return the annotation for an old type."""
        if is_class(old):
            return self._class_name(old)
        parts = [self.annotation(part) for step, part in old.parts.items() if not step.startswith(" ")]
        if old.kind == UNION:
            for part, name in zip(old.parts.values(), parts, strict=True):
                naming = f'{name}.__name__ = "{part.annotation}"  # a union stores the name of the class'
                if is_class(part) and name != part.annotation and naming not in self.definitions:
                    self.definitions.append(naming)
            return " | ".join(parts)
        if old.kind == OPTIONAL:
            return " | ".join([*parts, "None"])
        if not parts:
            return old.annotation
        if old.kind == "tuple":  # of any length
            parts.append("...")
        name = "tuple" if old.kind.startswith(TUPLE) else old.kind
        return f"{name}[{', '.join(parts)}]"

    def declaration(self, step: str, old: Type, *, is_key: bool = False) -> str:
        """Return the declaration of an old field or parameter, such as ``size: int = 1``."""
        annotation = self.annotation(old)
        if self._unfinished.intersection(re.findall(r"\w+", annotation)):
            annotation = repr(annotation)
        default = re.sub(r"\b\w+(?=[.(])", lambda name: self._copies.get(name[0], name[0]), old.default_code)
        if not (default or old.is_required or is_key):  # such as ``*args``, or a default of another type
            default = {"tuple": "()", "dict": "{}"}.get(old.kind, "None")
        declared = f"{step[1:]}: {annotation}"
        return f"{declared} = {default}" if default else declared

    def _class_name(self, old: Type) -> str:
        if is_among(old, self._current):
            return old.annotation
        if old.annotation not in self._copies:
            name = self._copies[old.annotation] = re.sub(r"\W", "", old.annotation) + self._suffix
            self._unfinished.add(name)
            header, *body = self._definition(name, old)
            if old.dropped:
                header = f"@replog.dropped({_dropped_arguments(old)})\n{header}"
            self.definitions.append("\n    ".join([header, *(body or ["pass"])]))
            self._unfinished.remove(name)
        return self._copies[old.annotation]

    def _definition(self, name: str, old: Type) -> Iterator[str]:
        """Yield the header of a class ``name`` that copies ``old``, and then the unindented lines of its body."""
        if old.kind != RECORD:
            return _enum_definition(name, old)
        if old.is_keyed:
            return self._typed_dict_definition(name, old)
        return self._record_definition(name, old)

    def _typed_dict_definition(self, name: str, old: Type) -> Iterator[str]:
        yield f"class {name}(TypedDict):"
        for step, part in old.parts.items():
            line = self.declaration(step, part, is_key=True)
            key, _, annotation = line.partition(": ")
            yield line if part.is_required else f"{key}: NotRequired[{annotation}]"

    def _record_definition(self, name: str, old: Type) -> Iterator[str]:
        if self._was_model(old):
            self.models.add(name)
            yield f"class {name}(pydantic.BaseModel, frozen=True, arbitrary_types_allowed=True):"
        else:
            yield f"@attrs.frozen(kw_only=True)\nclass {name}:"
        for step, part in old.parts.items():
            yield self.declaration(step, part)

    def _was_model(self, old: Type) -> bool:
        """Guess whether an old record was a pydantic model, by the new class of its name or else by all new records."""
        names = {own.annotation.partition("[")[0] for own in self._current if own.kind == RECORD}
        classes = [known_classes.get(name) for name in names & {old.annotation.partition("[")[0]} or names]
        has_private_field = any(step.startswith("._") for step in old.parts)  # a model cannot have one
        return bool(classes) and all(cls and is_model(cls) for cls in classes) and not has_private_field

    # --- conversions ---

    def upgrade(self, value: str, old: Type, new: Type, *, is_stored: bool = False) -> str:
        """Return an expression that converts ``value`` from an old type to a new one.

        With ``is_stored``, it runs no validator of a pydantic model, because a stored row must stay readable.
        """
        return _Conversion(self, is_downgrade=False, is_stored=is_stored).of(value, old, new)

    def downgrade(self, value: str, new: Type, old: Type) -> str:
        """Return an expression that converts ``value`` from a new type to an old one."""
        return _Conversion(self, is_downgrade=True).of(value, new, old)


class _Conversion:
    """Writes the expressions that convert values in one direction: from the old types to the new ones, or back."""

    def __init__(self, writer: CodeWriter, *, is_downgrade: bool, is_stored: bool = False) -> None:
        self._writer = writer
        self._is_downgrade = is_downgrade
        self._is_stored = is_stored
        self._open: list[int] = []
        """The types that are being converted, to detect recursion."""

    def of(self, value: str, source: Type, target: Type) -> str:
        if is_same(source, target):
            return value
        if target.kind == "Any" and not classes_of(source):
            return value
        if id(source.parts) in self._open[:-1] and source.kind == RECORD:
            return TODO
        self._open.append(id(source.parts))
        try:
            code = self._nested(value, source, target) or self._named(value, source, target) or TODO
        finally:
            self._open.pop()
        return f"{TODO}({code})" if code != TODO and self._may_lose_data(source, target) else code

    def _may_lose_data(self, source: Type, target: Type) -> bool:
        """Return whether the guessed conversion can silently change a value. Nested values are judged separately."""
        if (source.kind, target.kind) in _ROUNDING_CASTS:
            return True
        if self._is_downgrade and (target.kind, source.kind) in _ROUNDING_CASTS:
            return True  # the user replaces the upgrade's guess, perhaps with another unit, and this must undo it
        if source.kind == target.kind == FLAGS:  # the guess keeps the number, which may now mean other flags
            old = _members(source)
            new = _members(target)
            return any(new.get(name, number) != number for name, number in old.items())
        if self._is_downgrade:
            return False  # its other guesses only undo those of the upgrade
        match source.kind, target.kind:
            case (facts.OPTIONAL | facts.UNION, _) | (_, facts.OPTIONAL | facts.UNION):
                return False
            case facts.RECORD, facts.RECORD:  # a removed field may have been renamed to one with a default
                pairs = pair_by_type(source.parts, target.parts)
                has_default = any(not part.is_required for step, part in target.parts.items() if step not in pairs)
                return has_default and len(pairs) < len(source.parts)
            case facts.RECORD, _:  # the guess keeps one field
                return len(source.parts) > 1
            case _, facts.RECORD:  # no field may take the value
                return all(part.kind != source.kind for part in target.parts.values())
            case "list" | "tuple", "set" | "frozenset":
                return True
            case "str", _:  # such as "007"
                return target.kind in _CASTS
        return False

    def _nested(self, value: str, source: Type, target: Type) -> str:
        """Convert an optional value, a union or a collection. Return "" for other types."""
        item = f"item{len(self._open) if len(self._open) > 2 else ''}"
        match source.kind, target.kind:
            case facts.OPTIONAL, _:
                none = "None" if target.kind == OPTIONAL else TODO
                return f"({none} if {value} is None else {self.of(value, source.parts['[0]'], target)})"
            case _, facts.OPTIONAL:
                return self.of(value, source, target.parts["[0]"])
            case facts.UNION, _:
                cases = [
                    f"{self.of(value, part, target)} if isinstance({value}, {self._name(part, is_target=False)}) else "
                    for part in source.parts.values()
                ]
                return f"({''.join(cases[:-1])}{cases[-1].rpartition(' if isinstance(')[0]})"
            case _, facts.UNION:
                member = target.parts.get(f"({source.annotation})")
                return self.of(value, source, member) if member else TODO
        if source.kind in SEQUENCES and target.kind in SEQUENCES:
            loop = f"{self.of(item, source.parts['[0]'], target.parts['[0]'])} for {item} in {value}"
            return f"[{loop}]" if target.kind == "list" else f"{target.kind}({loop})"
        if source.kind in MAPPINGS and target.kind in MAPPINGS:
            key, row = (self.of(f"{item}[{at}]", source.parts[f"[{at}]"], target.parts[f"[{at}]"]) for at in (0, 1))
            items = f"{{{key}: {row} for {item} in {value}.items()}}"
            return items if target.kind == "dict" else f"frozendict({items})"
        if source.kind == target.kind and source.kind.startswith(TUPLE):
            return f"({', '.join(self.of(value + at, one, target.parts[at]) for at, one in source.parts.items())},)"
        return ""

    def _named(self, value: str, source: Type, target: Type) -> str:
        """Convert a record, an enum or a scalar. Return "" if the types have nothing in common."""
        if target.kind == RECORD:
            constructor = self._constructor(target)
            arguments = ", ".join(self._arguments(value, source, target))
            return f"{constructor}({arguments})"
        if source.kind == RECORD:
            step = next((step for step, part in source.parts.items() if part.kind == target.kind), "")
            if not step:
                return ""
            return self.of(self._read(value, source, step), source.parts[step], target)
        if source.kind == target.kind == CHOICE and is_class(source) == is_class(target):
            return self._member(value, source, target)
        if is_class(source) or is_class(target):
            plain = f"{value}.value" if is_class(source) else value
            return f"{self._name(target)}({plain})" if is_class(target) else plain
        if CHOICE in (source.kind, target.kind):
            return value
        return f"{target.kind}({value})" if source.kind in _CASTS and target.kind in _CASTS else ""

    def _constructor(self, record: Type) -> str:
        """Return the code that is called to build a record. A stored pydantic model is built without validation."""
        name = self._name(record)
        cls = known_classes.get(name)
        is_stored_model = self._is_stored and cls is not None and is_model(cls)
        return f"{name}.model_construct" if is_stored_model or name in self._writer.models else name

    def _member(self, value: str, source: Type, target: Type) -> str:
        """Convert between two enums by the member's name, or between two ``Literal`` types by the value."""
        stored = f"{value}.name" if is_class(source) else value
        renamed = ", ".join(f"{old}: {new}" for old, new in _replaced_members(source, target).items())
        if renamed:
            stored = f"{{{renamed}}}.get({stored}, {stored})"
        return f"{self._name(target)}[{stored}]" if is_class(target) else stored

    def _arguments(self, value: str, source: Type, target: Type) -> Iterator[str]:
        """Yield the arguments for the constructor of the record ``target``.

        If ``source`` is not a record, its value goes to the first field of the same type, as in ``Price(cents=old)``.
        """
        pairs = {}
        if source.kind == RECORD:
            pairs = pair_by_type(source.parts, target.parts)
            given = {step: (self._read(value, source, old), source.parts[old]) for step, old in pairs.items()}
        else:
            alike = [step for step, part in target.parts.items() if part.kind == source.kind]
            given = dict.fromkeys(alike[:1], (value, source))
        aliases = self._aliases(target)
        for step, part in target.parts.items():
            if step in given:
                code = self.of(*given[step], part)
            elif part.is_required:
                code = TODO
            else:
                continue
            name = aliases.get(step[1:], step[1:])
            if old := pairs.get(step):
                code = mark_if_replaced(code, (old, source.parts[old]), (step, part))
                if source.is_keyed and not source.parts[old].is_required:
                    yield f"**({{{name!r}: {code}}} if {old[1:]!r} in {value} else {{}})"
                    continue
            yield f"{name}={code}" if is_plain_name(name) else f"**{{{name!r}: {code}}}"

    def _aliases(self, record: Type) -> dict[str, str]:
        """Return the keyword that a record's constructor takes for each field."""
        if self._is_downgrade and self._name(record) != record.annotation and not record.is_keyed:
            return {step[1:]: step[1:].lstrip("_") for step in record.parts}  # a copy has no aliases
        return {name: field.alias for name, field in self._fields(record).items()}

    def _fields(self, record: Type, *, is_target: bool = True) -> dict[str, Field]:
        """Return the fields of a record by their stored names. A copy that the writer proposes has none."""
        cls = known_classes.get(self._name(record, is_target=is_target))
        with suppress(TypeError):  # an annotation names a class that only its service can see
            return {field.name: field for field in getattr(shape_of(cls), "fields", ())} if cls else {}
        return {}

    def _read(self, value: str, record: Type, step: str) -> str:
        """Return the expression that reads a field of the record ``value``."""
        field = self._fields(record, is_target=False).get(step[1:])
        name = step[1:] if field is None else field.attribute
        return f"{value}[{name!r}]" if record.is_keyed else f"{value}.{name}"

    def _name(self, own: Type, *, is_target: bool = True) -> str:
        is_old = is_target == self._is_downgrade
        return (self._writer.annotation(own) if is_old else own.annotation).partition("[")[0]


def _dropped_arguments(record: Type) -> str:
    """Return the arguments of ``replog.dropped`` for the copy of a record."""
    names = [f'"{step[1:]}"' for step, part in record.dropped.items() if part.default is None]
    values = [f"{step[1:]}={part.default_code}" for step, part in record.dropped.items() if part.default is not None]
    return ", ".join([*names, *values])


def _enum_definition(name: str, old: Type) -> Iterator[str]:
    """Yield the header and the members of a copy of an enum. A value that the schema lacks gets a unique stand-in."""
    base = "Flag" if old.kind == FLAGS else "Enum"
    yield f"class {name}(enum.{base}):"
    for position, (member, value) in enumerate(_members(old).items()):
        code = f"({position},)" if value == "a member" else value
        yield f"{member} = {code}"


def _members(choice: Type) -> dict[str, str]:
    """Return the text of each member's value, by name."""
    return {step.removeprefix(" == ").strip("'"): part.kind for step, part in choice.parts.items()}


def _replaced_members(source: Type, target: Type) -> dict[str, str]:
    """Guess the new name of each enum member that ``target`` lacks. Both names are returned as Python code.

    The guess is the added member with the same value, or the only added member. Otherwise it is ``TODO``.
    """
    gone, added = (
        {step.removeprefix(" == "): part.kind for step, part in one.parts.items() if step not in other.parts}
        for one, other in ((source, target), (target, source))
    )
    if len(gone) == len(added) == 1:
        return dict(zip(gone, added, strict=True))
    by_value = {content: name for name, content in added.items() if content != "a member"}
    return {name: by_value.get(content, TODO) for name, content in gone.items()}


def imports_for(statements: Iterable[str], names: Mapping[str, Any]) -> list[str]:
    """Return the imports that a module with the globals ``names`` lacks for some statements."""
    nodes: list[ast.AST] = []
    for statement in statements:
        with suppress(SyntaxError):  # a name or default that has no form in Python is left to the user
            nodes += ast.walk(ast.parse(statement))
    used = {node.id for node in nodes if isinstance(node, ast.Name)}
    defined = {node.name for node in nodes if isinstance(node, ast.ClassDef)}
    lines = []
    available = defined | names.keys() | vars(builtins).keys()
    for name in sorted(used - available):
        if name in _MODULES:
            lines.append(f"import {name}")
        elif module := _STANDARD_NAMES.get(name) or getattr(known_classes.get(name), "__module__", ""):
            lines += [f"from {module} import {name}"] if module != names.get("__name__") else []
    return sorted(lines, key=lambda line: (line.startswith("from"), line))


def qualified(code: str, names: Mapping[str, Any]) -> str:
    """Adapt code to a module in which ``datetime`` is the module and not the class."""
    is_module = inspect.ismodule(resolved(names.get("datetime")))
    return re.sub(r"\bdatetime\b", "datetime.datetime", code) if is_module else code
