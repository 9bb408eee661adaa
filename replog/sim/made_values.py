"""The values that a service has returned or stored, such as ids and tokens, as arguments for later calls.

Such a value may differ in each run. A call therefore remembers where each of its values came from, and a repetition
passes whatever appears there this time.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping
from datetime import date, datetime
from decimal import Decimal
from functools import cache
from random import Random
from typing import Any, Final, NamedTuple
from uuid import UUID

from replog.service.values.record_codecs import Keyed, Record
from replog.service.values.value_codecs import Shape

_SCALARS: Final = (UUID, str, bytes, int, Decimal, date, datetime)
_NUMBER_MAX: Final = 1000
"""A larger number could be a count that takes hours, so it is passed only as an id."""
_LENGTH_MAX: Final = 200
"""A longer text is left out, so that texts which are joined and passed again stay small."""
_ITEMS_MAX: Final = 5
"""How many items of each container are kept."""
_ID_WORDS: Final = frozenset({"id", "code", "key", "number", "token", "pin", "fence"})
_SAME_STEP_RATE: Final = 0.8
"""How often a call takes a further value from the step that made its previous one, such as the secret for an id."""
_POOL: Final = "the workload's pool"
_MADE: Final = "any made value"


class Origin(NamedTuple):
    """Where a value has appeared.

    Attributes:
        step: The number of the step.
        table: The table in which that step has added or changed rows, or "" for the result of its call.
        path: Python source that selects the value, with ``{}`` for the result or the list of those rows.
    """

    step: int
    table: str
    path: str


class Made(NamedTuple):
    """A value, its origin, and the name of its field, which is "" for a whole result or a row's key."""

    value: Any
    origin: Origin
    field: str


class Place(NamedTuple):
    """What a value is drawn for. ``name`` is that of the innermost field, or else the parameter's."""

    method: str
    parameter: str
    name: str


class Borrowed(NamedTuple):
    """A made value inside the argument ``parameter`` of a call."""

    parameter: str
    shape: Shape
    value: Any
    origin: Origin


def records_in(*shapes: Shape) -> dict[type, Record]:
    """Return the shape of each class of records that can occur in values of these shapes."""
    parts = [part for shape in shapes for part in shape.walk()]
    return {one.classes[0]: one for one in parts if isinstance(one, Record) and not isinstance(one, Keyed)}


def scalars(value: Any, records: Mapping[type, Record], origin: Origin, field: str = "") -> Iterator[Made]:
    """Yield the ids, texts, numbers and times in ``value``."""

    def inside(part: Any, path: str, name: str = field) -> Iterator[Made]:
        return scalars(part, records, origin._replace(path=path.format(origin.path)), name)

    if type(value) in _SCALARS:
        yield Made(value, origin, field)
    elif record := records.get(type(value)):
        for one in record.fields:
            yield from inside(getattr(value, one.attribute), f"{{}}.{one.attribute}", one.attribute)
    elif isinstance(value, list | tuple):
        for index, item in enumerate(value[:_ITEMS_MAX]):
            yield from inside(item, f"{{}}[{index}]")
    elif isinstance(value, set | frozenset):
        yield from inside(sorted(value, key=repr), "sorted({}, key=repr)")
    elif isinstance(value, Mapping):  # by position, because the keys may be random too
        yield from inside(list(value), "list({})")
        yield from inside(list(value.values()), "list({}.values())")


@cache
def _words(name: str) -> frozenset[str]:
    """Return the words of a name, without the ``s`` of a plural."""
    return frozenset(word.removesuffix("s") for word in re.findall(r"[^\W\d_]+", name.lower()))


def _is_harmless(value: Any, place: Place, source: str) -> bool:
    """Return whether a value is no large number, or is passed as an id or as the key of a table of that name."""
    if not isinstance(value, int | Decimal) or -_NUMBER_MAX <= value <= _NUMBER_MAX:
        return True
    is_key_of_table = _words(place.name) == _words(source)
    return is_key_of_table or bool(_words(place.name) & _ID_WORDS)


@cache
def _affinity(place: Place, source: str) -> int:
    """Return a weight for the names that a place and a source share: ``order_id`` suits ``orders`` best."""
    if _words(place.name) & _words(source):
        return 10 * len(_words(place.name) & _words(source)) * (1 + len(_words(place.method) & _words(source)))
    return 1 + 2 * len(_words(place.method) & _words(source))


class Draws(Random):
    """A seed's random numbers, and the values that the service has made. ``ServiceWorkload`` draws from both.

    A source of values is a field of a table or of a method's result. It is likelier if it has the name of the
    parameter, and if calls have succeeded with it.
    """

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.borrowed: list[Borrowed] = []
        """The made values in the call that is being drawn."""
        self._made: defaultdict[type, dict[str, list[Made]]] = defaultdict(dict)
        """The values of the current run, by type and source."""
        self._choices: list[tuple[Place, str]] = []
        self._tries = Counter[tuple[Place, str]]()
        self._successes = Counter[tuple[Place, str]]()

    def begin_run(self) -> None:
        """Forget the values of the previous sandbox, but not which sources were good."""
        self._made.clear()

    def add(self, made: Made, method: str) -> None:
        """Keep a value that a step has made. ``method`` is the one that it has called, if any."""
        if isinstance(made.value, str | bytes) and len(made.value) > _LENGTH_MAX:
            return
        if isinstance(made.value, Decimal) and not made.value.is_finite():
            return
        position = "".join(re.findall(r"\[\d\]", made.origin.path)[-1:])  # tells the items of a pair apart
        source = f"{made.origin.table or method} {made.field}{position}"
        self._made[type(made.value)].setdefault(source, []).append(made)

    def borrow(self, shape: Shape, place: Place, is_allowed: Callable[[Any, Shape], bool]) -> Any:
        """Return a made value of a scalar type, or None if the workload should take one from its pool."""
        sources = self._made[shape.classes[0]]
        if not sources or self._choose(place, {_POOL: 1, _MADE: 2}) == _POOL:
            return None
        source = self._choose(place, {one: _affinity(place, one) for one in sources})
        made = self._pick(sources[source])
        if not _is_harmless(made.value, place, source) or not is_allowed(made.value, shape):
            return None
        self.borrowed.append(Borrowed(place.parameter, shape, made.value, made.origin))
        return made.value

    def _pick(self, candidates: list[Made]) -> Made:
        """Return a value that belongs to the call's previous one, or the newest, a recent or any value."""
        if self.borrowed and self.random() < _SAME_STEP_RATE:
            related = [one for one in candidates if one.origin.step == self.borrowed[-1].origin.step]
            if related:
                return self.choice(related)
        count = self.choice((1, 3, len(candidates)))
        return self.choice(candidates[-count:])

    def _choose(self, place: Place, affinities: Mapping[str, int]) -> str:
        weights = []
        for source, affinity in affinities.items():
            success_rate = (1 + self._successes[place, source]) / (2 + self._tries[place, source])
            weights.append(affinity * success_rate**2)
        [source] = self.choices(list(affinities), weights)
        self._choices.append((place, source))
        return source

    def end_call(self, *, has_succeeded: bool) -> None:
        """Record how the call with the last drawn values has ended."""
        self._tries.update(self._choices)
        if has_succeeded:
            self._successes.update(self._choices)
        self._choices.clear()
        self.borrowed.clear()
