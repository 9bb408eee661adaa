"""Generates signatures that use pydantic, and valid and invalid arguments for them, from a seed."""

from __future__ import annotations

import dataclasses
import enum
import inspect
import itertools
from collections.abc import Callable, Sequence
from datetime import date, datetime, timedelta
from decimal import Decimal
from random import Random
from typing import Annotated, Any, Literal, NamedTuple
from uuid import UUID

import annotated_types as at
import pydantic
from pydantic import AfterValidator, BeforeValidator, ConfigDict, Field, PlainValidator, WrapValidator
from pydantic.alias_generators import to_camel
from typing_extensions import TypedDict


class Input(NamedTuple):
    """One argument, as a Python caller passes it and in the exact JSON form."""

    python: Any
    json: Any


class Kind(NamedTuple):
    """An annotation, and a function that draws an input for it.

    Attributes:
        uses_pydantic: Whether the annotation has anything from pydantic.
        default: A ``pydantic.Field`` or a constant to use as the default, if any.
        is_hashable: Whether its validated values can be items of a set.
    """

    hint: Any
    draw: Callable[[Random], Input]
    uses_pydantic: bool = True
    default: Any = inspect.Parameter.empty
    is_hashable: bool = False


class Color(enum.Enum):
    RED = "r"
    GREEN = "g"


class Even:
    """An item of ``Annotated`` with a schema of its own."""

    def __get_pydantic_core_schema__(self, source: Any, handler: Any) -> Any:
        return {"type": "int", "multiple_of": 2}


def _raising(error: type[Exception]) -> Callable[..., Any]:
    def validate(value: int, handler: Any = None) -> int:
        if value < 0:
            raise error("negative")
        return value

    return validate


def _leaf(hint: Any, *values: Any, **more: Any) -> Kind:
    def as_json(value: Any) -> Any:
        if isinstance(value, (Decimal, UUID, date)):
            return value.isoformat() if isinstance(value, date) else str(value)
        return value.value if isinstance(value, Color) else value.total_seconds() if type(value) is timedelta else value

    inputs = [Input(value, as_json(value)) for value in values]
    # The first value is valid. It is drawn more often, or most signatures would have some invalid argument.
    return Kind(hint, lambda random: random.choice(inputs[:1] + inputs), **{"is_hashable": True, **more})


_DECIMALS = tuple(map(Decimal, ("1.50", "0", "1.255", "Infinity", "NaN")))
_TIMES = (datetime.fromisoformat("2030-01-01T00:00+01:00"), datetime(2030, 1, 1))
_ERRORS = (KeyError, IndexError, TypeError, AttributeError, ValueError, RuntimeError)
_VALIDATORS: tuple[Callable[[Any], Any], ...] = (
    lambda check: AfterValidator(lambda value: check(value)),
    lambda check: BeforeValidator(lambda value: check(value)),
    lambda check: PlainValidator(lambda value: check(value)),
    lambda check: WrapValidator(lambda value, handler: handler(check(value))),
)
LEAVES = (
    _leaf(int, 1, -1, uses_pydantic=False),
    _leaf(int, 1, 2, uses_pydantic=False, default=7),
    _leaf(str, "a", " B ", uses_pydantic=False),
    _leaf(Decimal, *_DECIMALS, uses_pydantic=False),
    _leaf(Color, *Color, uses_pydantic=False),
    _leaf(timedelta, timedelta(seconds=1.5), uses_pydantic=False),
    _leaf(pydantic.PositiveInt, 1, 0, uses_pydantic=False),
    _leaf(int, 1, 0, -1, default=Field(5, gt=0)),
    _leaf(bool, False, True, default=Field(description="required")),
    _leaf(str, "ab", "a", default=Field("", min_length=2)),
    _leaf(list[int], [1], [1, 2], default=Field(default_factory=list, max_length=1), is_hashable=False),
    _leaf(Annotated[str, AfterValidator(str.lower)], "B", default=Field("A", validate_default=True)),
    _leaf(Annotated[int, Field(ge=0, multiple_of=2)], 2, 3, -2),
    _leaf(Annotated[float, Field(allow_inf_nan=False, le=2)], 1.5, 2.5),
    _leaf(Annotated[Decimal, Field(gt=0)], *_DECIMALS),
    _leaf(pydantic.condecimal(decimal_places=2), *_DECIMALS),
    _leaf(Annotated[str, pydantic.StringConstraints(strip_whitespace=True, to_lower=True, min_length=1)], " Ann ", " "),
    _leaf(Annotated[str, Field(pattern=r"^\p{L}+$")], "é", "a1"),
    _leaf(Annotated[str, AfterValidator(lambda text: text + "!")], "a", ""),
    _leaf(Annotated[str, AfterValidator(str.strip), at.MinLen(2)], " ab", " a "),
    _leaf(
        Annotated[list[str], BeforeValidator(lambda one: one.split() if type(one) is str else one)], "a b", ["c"]
    )._replace(is_hashable=False),
    _leaf(pydantic.AwareDatetime, *_TIMES),
    _leaf(Annotated[datetime, pydantic.AwareDatetime], *_TIMES),
    _leaf(Annotated[pydantic.NaiveDatetime, "note"], *reversed(_TIMES)),
    _leaf(pydantic.PastDate, date(2000, 1, 1), date(9000, 1, 1)),
    _leaf(pydantic.UUID4, UUID(int=1, version=4), UUID(int=1)),
    _leaf(pydantic.StrictInt, 1),
    _leaf(Annotated[int, Even()], 2, 3),
    _leaf(Annotated[int | None, AfterValidator(lambda value: 0 if value is None else value)], None, 1),
    _leaf(Annotated[int | None, AfterValidator(lambda value: value + 1)], 1, None),
    _leaf(Annotated[int, Field(gt=0)] | Annotated[str, Field(max_length=1)], 1, 0, "a", "ab"),
    *(
        _leaf(Annotated[int, wrap(_raising(error))], 1, -1)
        for wrap, error in zip(itertools.cycle(_VALIDATORS), _ERRORS)
    ),
)
_RECORDS = (
    "model",
    "strict model",
    "aliased model",
    "pydantic dataclass",
    "aliased dataclass",
    "dataclass",
    "typed dict",
)
_numbers = itertools.count()


def random_kind(random: Random, depth: int = 0) -> Kind:
    choice = random.random() if depth < 2 else 0
    if choice < 0.5:
        return random.choice(LEAVES)
    if choice < 0.75:
        return _record(random, random.choice(_RECORDS), depth)
    return _tagged_union(random, depth) if choice < 0.82 else _container(random, random_kind(random, depth + 1))


def _container(random: Random, item: Kind) -> Kind:
    hint: Any = item.hint

    def several(random: Random, build: Callable[[Any], Any], to_json: Callable[[Any], Any] = list) -> Input:
        inputs = [item.draw(random) for _ in range(random.randint(0, 2))]
        return Input(build(one.python for one in inputs), to_json(one.json for one in inputs))

    def keyed(values: Any) -> dict[str, Any]:
        return dict(zip("ab", values, strict=False))

    choices: list[tuple[Any, Callable[[Random], Input]]] = [
        (list[hint], lambda random: several(random, list)),
        (Sequence[hint], lambda random: several(random, list)),
        (tuple[hint, ...], lambda random: several(random, tuple)),
        (dict[str, hint], lambda random: several(random, keyed, keyed)),
        (hint | None, lambda random: item.draw(random) if random.random() < 0.7 else Input(None, None)),
        *([(frozenset[hint], lambda random: several(random, frozenset))] if item.is_hashable else []),
    ]
    return Kind(*random.choice(choices), _is_in_hint(item))


def _is_in_hint(kind: Kind) -> bool:
    """Return whether a kind surely uses pydantic even where it cannot have its default."""
    return kind.uses_pydantic and kind.default is inspect.Parameter.empty


def _record(random: Random, style: str, depth: int, tag: str = "") -> Kind:
    # These settings also apply to the dataclasses inside, for which Python and JSON would then need different inputs.
    depth += 2 * style.startswith(("strict", "aliased"))
    kinds = {name: random_kind(random, depth + 1) for name in ("unit_count", "sku")[: random.randint(1, 2)]}
    kinds |= {"tag": _leaf(Literal[tag], tag)} if tag else {}
    name = f"Record{next(_numbers)}"
    body: dict[str, Any] = {"__annotations__": {key: one.hint for key, one in kinds.items()}, "__module__": __name__}
    defaults = {key: one.default for key, one in kinds.items() if one.default is not inspect.Parameter.empty}
    is_aliased = style.startswith("aliased")
    config = ConfigDict(alias_generator=to_camel) if is_aliased else ConfigDict(strict=style == "strict model")
    if style == "typed dict":
        cls, defaults = TypedDict(name, body["__annotations__"]), {}
        kinds = {key: one._replace(uses_pydantic=_is_in_hint(one)) for key, one in kinds.items()}
    elif style == "dataclass":
        cls = dataclasses.dataclass(type(name, (), body | defaults), kw_only=True)
    elif style.endswith("dataclass"):
        cls = pydantic.dataclasses.dataclass(type(name, (), body | defaults), kw_only=True, config=config)
    else:
        cls = type(name, (pydantic.BaseModel,), body | defaults | {"model_config": config})

    def draw(random: Random) -> Input:
        given = {key: one.draw(random) for key, one in kinds.items() if key not in defaults or random.random() < 0.6}
        python: Any = {to_camel(key) if is_aliased else key: one.python for key, one in given.items()}
        return Input(python, {key: one.json for key, one in given.items()})

    is_own = style not in ("dataclass", "typed dict")
    return Kind(cls, draw, is_own or any(one.uses_pydantic for one in kinds.values()))


def _tagged_union(random: Random, depth: int) -> Kind:
    style = random.choice(("model", "aliased model", "pydantic dataclass", "dataclass"))
    members = [_record(random, style, depth, tag) for tag in "ab"]

    def draw(random: Random) -> Input:
        drawn = (member := random.choice(members)).draw(random)
        return Input(drawn.python, {"$type": member.hint.__name__, **drawn.json})

    return Kind(Annotated[members[0].hint | members[1].hint, Field(discriminator="tag")], draw)


def described(value: Any) -> str:
    """Return text that is the same exactly for equal values of the same types."""
    if isinstance(value, pydantic.BaseModel) or dataclasses.is_dataclass(value):
        return f"{type(value).__name__}{described(vars(value))}"
    if isinstance(value, dict):
        return f"{{{', '.join(sorted(f'{key}: {described(item)}' for key, item in value.items()))}}}"
    if isinstance(value, (list, tuple, frozenset)):
        items = list(map(described, value))
        return f"set{sorted(items)}" if isinstance(value, frozenset) else f"{type(value).__name__}{items}"
    return value.isoformat() if isinstance(value, datetime) else repr(value)


class Signature(NamedTuple):
    """A generated method, which returns the ``described`` arguments that it gets."""

    function: Callable[..., str]
    kinds: dict[str, Kind]

    def draw(self, random: Random) -> dict[str, Input]:
        """Return the arguments of a call. It sometimes leaves out one that has a default or a ``Field``."""
        omitted = [name for name, one in self.kinds.items() if one.default is not inspect.Parameter.empty]
        return {
            name: one.draw(random) for name, one in self.kinds.items() if name not in omitted or random.random() < 0.6
        }


def _has_default(kind: Kind) -> bool:
    if kind.default is inspect.Parameter.empty:
        return not pydantic.fields.FieldInfo.from_annotation(kind.hint).is_required()
    return not pydantic.fields.FieldInfo.from_annotated_attribute(kind.hint, kind.default).is_required()


def signature_of(name: str, kinds: Sequence[Kind]) -> Signature:
    named = dict(zip("ab", sorted(kinds, key=_has_default), strict=False))  # pydantic 2.7 demands this order
    parameters = ", ".join(
        key if one.default is inspect.Parameter.empty else f"{key}=kinds[{key!r}].default" for key, one in named.items()
    )
    scope = {"kinds": named, "described": described, "__name__": __name__}
    exec(f"def {name}(self, *, {parameters}): return described([{', '.join(named)}])", scope)
    function: Any = scope[name]
    function.__annotations__ = {key: one.hint for key, one in named.items()} | {"return": str}
    return Signature(function, named)


def random_signatures(random: Random, count: int) -> dict[str, Signature]:
    """Return one signature for each leaf that uses pydantic, and ``count`` random ones, by method name."""
    found = [[leaf] for leaf in LEAVES if leaf.uses_pydantic]
    total = len(found) + count
    while len(found) < total:
        kinds = [random_kind(random) for _ in range(random.randint(1, 2))]
        if any(one.uses_pydantic for one in kinds):
            found.append(kinds)
    return {f"m{number}": signature_of(f"m{number}", kinds) for number, kinds in enumerate(found)}
