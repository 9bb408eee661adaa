"""Chooses the methods and the made values of a search's calls, so that many calls succeed.

Three things guide a choice: the names of parameters and fields, the successes of earlier calls, and the latest changes.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Callable, Mapping, Sequence
from decimal import Decimal
from functools import cache
from random import Random
from typing import Any, Final, NamedTuple
from uuid import UUID

from replog.service.calls.methods import Method
from replog.service.values.value_codecs import Shape

from .made_values import Borrowed, Made, Origin, records_in

_NUMBER_MAX: Final = 1000
"""A larger number could be a count that takes hours, so it is passed only as an id."""
_LENGTH_MAX: Final = 200
"""A longer text is left out, so that texts which are joined and passed again stay small."""
_ID_WORDS: Final = frozenset({"id", "code", "key", "number", "token", "pin", "fence"})
_FOLLOW_UP_RATE: Final = 0.6
"""How often a command works on what an earlier one has just made, as ``pay`` does on an order, or ``ack`` on a job."""
_FOLLOW_UPS_MAX: Final = 3
_NAME_AFFINITY: Final = 60
"""The affinity of a source whose name fits the parameter's."""
_KEY_AFFINITY: Final = 4
"""The affinity of a row's key or a whole result for a parameter of another name."""
_SAME_STEP_RATE: Final = 0.8
"""How often a call takes a further value from a step that made one of its others, such as the secret for an id."""
_METHOD_WEIGHTS: Final = (1, 2, 4)
"""Each run prefers other methods (swarm testing: Groce and others, ISSTA 2012)."""
_HALVING_SUCCESSES: Final = 3
"""After this many successes in a run, a method has half its weight. Fewer new rows let more calls meet on one."""


class Place(NamedTuple):
    """What a value is drawn for. ``name`` is that of the innermost field, or else the parameter's."""

    method: str
    parameter: str
    name: str


class _Source(NamedTuple):
    """A field of a table or of a method's result. ``position`` tells a row's key from its value."""

    owner: str
    field: str
    position: str


type _Option = _Source | bool
"""A source, or whether to take a made value at all."""


def is_recipe(method: Method) -> bool:
    """Return whether replog defines a method."""
    return bool(method.function.__module__.startswith("replog."))


def _part_of(name: str) -> str:
    return name.rpartition(".")[0]


@cache
def _words(name: str) -> frozenset[str]:
    """Return the words of a name without its part, and without the ``s`` of a plural."""
    return frozenset(word.removesuffix("s") for word in re.findall(r"[^\W\d_]+", name.rpartition(".")[2].lower()))


def _looks_generated(value: Any) -> bool:
    """Return whether a value is unlikely to appear twice by chance."""
    match value:
        case str() | bytes():
            return len(value) > 5
        case int():
            return value > _NUMBER_MAX
    return isinstance(value, UUID)


def _is_worth_keeping(value: Any) -> bool:
    """Return whether a made value may become an argument."""
    match value:
        case str() | bytes():
            return len(value) <= _LENGTH_MAX
        case Decimal():
            return value.is_finite()
    return True


def _is_harmless(value: Any, place: Place, source: _Source) -> bool:
    """Return whether a value is no large number, or is passed as an id or as the key of a table of that name."""
    if not isinstance(value, int | Decimal) or -_NUMBER_MAX <= value <= _NUMBER_MAX:
        return True
    is_key_of_table = source.position == "[0]" and _words(place.name) == _words(source.owner)
    return is_key_of_table or bool(_words(place.name) & _ID_WORDS)


@cache
def _affinity(place: Place, source: _Source) -> float:
    """Return how well the names fit. ``order_id`` best takes a field of that name, or a key of ``orders``."""
    if _part_of(source.owner) not in ("", _part_of(place.method)):
        return 0.1
    subject = _words(place.name) - _ID_WORDS or _words(place.method) | _words(place.name)
    if source.field == place.name or subject & _words(source.field or source.owner):
        return _NAME_AFFINITY
    is_key_or_result = not source.field
    return _KEY_AFFINITY if is_key_or_result else 1


@cache
def _weight(method: Method) -> int:
    """Prefer a recipe's command that hands out a record, such as ``take``. Its other commands need that record."""
    hands_out = is_recipe(method) and method.is_command and bool(records_in(method.result))
    return 8 if hands_out else 1


class Draws(Random):
    """A seed's random numbers, and the values that the service has made. ``ServiceWorkload`` draws from both."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.borrowed: list[Borrowed] = []
        """The made values in the call that is being drawn."""
        self._made: defaultdict[type, dict[_Source, list[Made]]] = defaultdict(dict)
        """The values of the current run, by type and source."""
        self._first_origins: dict[Any, Origin] = {}
        """Where each value that looks generated was first seen in this run."""
        self._method_weights: defaultdict[str, int] = defaultdict(lambda: self.choice(_METHOD_WEIGHTS))
        self._focus: dict[_Source, Made] = {}
        """The values of the last command that has made any."""
        self._focus_part = ""
        """The part of that command. A *follow-up* is another command of this part that may use those values."""
        self._follow_ups_left = 0
        self._is_follow_up = False
        self._method = ""
        """The method of the call that is being drawn."""
        self._method_successes = Counter[str]()
        """Each method's successes in the current run."""
        self._choices: list[tuple[str, type, _Option]] = []
        """What the current call has chosen: the name of the parameter or field, its type, and the option."""
        self._tries = Counter[tuple[str, type, _Option]]()
        self._successes = Counter[tuple[str, type, _Option]]()

    def begin_run(self) -> None:
        """Forget the values of the previous sandbox, but not which sources were good."""
        self._made.clear()
        self._first_origins.clear()
        self._method_weights.clear()
        self._method_successes.clear()
        self._focus.clear()
        self._follow_ups_left = 0

    def add(self, values: Sequence[Made], method: str, *, is_command: bool) -> None:
        """Keep the values that a step has made. ``method`` is the one that it has called, if any."""
        fresh: dict[_Source, Made] = {}
        for made in values:
            if not _is_worth_keeping(made.value):
                continue
            indexes = re.findall(r"\[\d\]", made.origin.path)
            position = indexes[-1] if indexes and not made.field else ""
            source = _Source(made.origin.table or method, made.field, position)
            if _looks_generated(made.value):  # an example then needs only the step that has generated it
                made = made._replace(origin=self._first_origins.setdefault(made.value, made.origin))
            self._made[type(made.value)].setdefault(source, []).append(made)
            fresh.setdefault(source, made)
        is_only_an_id = bool(_part_of(method)) and len(fresh) == 1  # such as that of a job which ``push`` has added
        if is_command and fresh and not is_only_an_id:
            self._focus = fresh
            self._focus_part = _part_of(method)
            self._follow_ups_left = _FOLLOW_UPS_MAX

    def choose_method(self, methods: Sequence[Method]) -> Method:
        """Return the method for the next call."""
        method = self._draw_method(methods)
        self._method = method.name
        return method

    def _preference(self, method: Method) -> float:
        """Return this run's weight of a method. It falls with each success, so the harder methods get more tries."""
        if is_recipe(method):
            return self._method_weights[method.name]
        return (
            self._method_weights[method.name]
            * _HALVING_SUCCESSES
            / (_HALVING_SUCCESSES + self._method_successes[method.name])
        )

    def _draw_method(self, methods: Sequence[Method]) -> Method:
        self.borrowed.clear()
        self._is_follow_up = False
        if self._follow_ups_left and self.random() < _FOLLOW_UP_RATE:
            siblings = [one for one in methods if one.is_command and _part_of(one.name) == self._focus_part]
            fits = [self._fit_for_focus(one) * self._preference(one) for one in siblings]
            if any(fits):
                self._is_follow_up = True
                self._follow_ups_left -= 1
                return self.choices(siblings, fits)[0]
        return self.choices(methods, [_weight(one) * self._preference(one) for one in methods])[0]

    def _fit_for_focus(self, method: Method) -> float:
        """Return how well the values in focus suit the method's required parameters, on average."""
        best = []
        for name in sorted(method.required):
            classes = {cls for part in method.parameters[name].walk() for cls in part.classes}
            sources = [source for source, made in self._focus.items() if type(made.value) in classes]
            best.append(max((_affinity(Place(method.name, name, name), one) for one in sources), default=0))
        return sum(best) / len(best) if best else 0

    def borrow(self, shape: Shape, place: Place, is_allowed: Callable[[Any, Shape], bool]) -> Any:
        """Return a made value of a scalar type, or None if the workload should take one from its pool."""
        cls = shape.classes[0]
        sources = self._made[cls]
        affinities = {one: _affinity(place, one) for one in sources}
        best = max(affinities.values(), default=0)
        odds = 8 if self._is_follow_up or best == _NAME_AFFINITY else 2
        if not sources or not self._choose(place, cls, {False: 1, True: odds}):
            return None
        focus = {one: made for one, made in self._focus.items() if affinities.get(one) == best}
        if self._is_follow_up and focus:
            source = self._choose(place, cls, {one: affinities[one] for one in focus})
            made = focus[source]
        else:
            source = self._choose(place, cls, affinities)
            made = self._pick(sources[source])
        fits = type(made.value) is cls and is_allowed(made.value, shape)
        if not fits or not _is_harmless(made.value, place, source):
            return None
        self.borrowed.append(Borrowed(place.parameter, shape, made.value, made.origin))
        return made.value

    def _pick(self, candidates: list[Made]) -> Made:
        """Return a value that belongs to another one of the call, or the newest, a recent or any value."""
        steps = {one.origin.step for one in self.borrowed}
        related = [one for one in candidates if one.origin.step in steps]
        if related and self.random() < _SAME_STEP_RATE:
            return self.choice(related)
        count = self.choice((1, 3, len(candidates)))
        return self.choice(candidates[-count:])

    def _choose[T: _Option](self, place: Place, cls: type, affinities: Mapping[T, float]) -> T:
        """Choose an option by its affinity and its successes. The methods of one part share what they have learnt."""
        name = f"{_part_of(place.method)}.{place.name}"
        weights = []
        for option, affinity in affinities.items():
            key = name, cls, option
            success_rate = (1 + self._successes[key]) / (5 + self._tries[key])
            weights.append(affinity * success_rate**2)
        [option] = self.choices(list(affinities), weights)
        self._choices.append((name, cls, option))
        return option

    def end_call(self, *, has_succeeded: bool) -> None:
        """Record how the call with the last drawn values has ended."""
        self._tries.update(self._choices)
        if has_succeeded:
            self._successes.update(self._choices)
            self._method_successes[self._method] += 1
        self._choices.clear()
        self.borrowed.clear()
