"""Compares a logged result with the results of several runs, field by field.

A field that is equal in all runs must equal the log. One that rises or falls with the runs' clocks must lie between
their values. Any other, such as a random id, cannot be compared.

Say that three runs, a minute apart, give {"id": "c2", "at": 40, "sum": 10}, {"id": "a7", "at": 100, "sum": 10} and
{"id": "f0", "at": 160, "sum": 10}. The logged {"id": "5e", "at": 101, "sum": 10} fits them. With "sum": 11 it would
not, and neither with "at": 900.

Both sides are compared as the new code reads them (``comparable_values``), so a dropped field is no difference.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

import attrs

from replog.apply.timers.timer_table import TimerWrites
from replog.service.tools.replay.comparable_values import RecordFields
from replog.service.values import keys

from .batch_rerun import BatchRerun, Result

type Fields = dict[str, Any]
"""What is compared, by the name that a report shows: ``result``, ``timers`` or a table."""

_MISSING: Final = sentinel("_MISSING")


def result_fields(rerun: BatchRerun, offset: int, result: Result) -> Fields:
    """Decode the reply and the writes of a command. The wording of a rejection or an error may change."""
    fields: Fields = {result.status: None}
    if result.status == "done":
        fields = {"result": rerun.values.reply(rerun.payloads[offset], result.reply)}
    for key, data in result.writes.items():
        value = rerun.values.row(key, data)
        if rerun.has_tables:
            prefix, _, encoded_key = key.partition(b"/")
            table = prefix.decode(errors="replace")
            row = _decoded_key(encoded_key), value
        else:
            table = "state"
            row = key, value
        fields.setdefault(f"{table}[]", {})[key] = row
    return fields


def timer_fields(rerun: BatchRerun, timers: TimerWrites) -> Fields:
    """Decode the timers of a batch. A timer that has failed counts as removed, because no run repeats it.

    A timer whose name can depend on a changed field is compared by its time and its call alone. The removal of a timer
    is left out if it was not pending, or if the new code cannot name it.
    """
    by_name: dict[bytes, Any] = {}
    unnamed = []
    for name, timer in timers.items():
        if timer is None or timer.is_parked:
            removed = rerun.pending_timer(name)
            if removed is not None and not rerun.values.timer(removed.payload).has_dropped_value:
                by_name[name] = None
            continue
        call = rerun.values.timer(timer.payload)
        if call.has_changed_fields:
            unnamed.append((timer.at_ms, call.request))
        else:
            by_name[name] = timer.at_ms, call.request
    return {"timers": (by_name, tuple(sorted(unnamed, key=repr)))}


def _decoded_key(data: bytes) -> Any:
    """Return the key of a row, or the value of an index entry. Other bytes are compared as a whole."""
    try:
        return keys.decode(data)
    except ValueError, ArithmeticError:
        return data


@attrs.define
class FieldComparison:
    """One comparison of a logged value with the values of some runs, which are in the order of their clocks.

    Attributes:
        in_any_order: Whether a list may have its items in another order.
        is_bounded: Whether the runs' clocks surround the leader's, so that their values must surround its value.
        varying: The fields in which the runs differ from each other, and none equals the log.
        differing: The fields in which the log does not fit the runs.
        defaulted: The other fields in which the log has the old default, and a run has the new one.
    """

    in_any_order: bool
    is_bounded: bool
    varying: set[str] = attrs.field(factory=set)
    differing: set[str] = attrs.field(factory=set)
    defaulted: set[str] = attrs.field(factory=set)

    def compare(self, logged: Any, runs: Sequence[Any], field: str = "") -> None:
        """Compare one value, or each of its parts if these correspond in all runs."""
        if logged in runs:
            return
        if all(isinstance(value, dict) for value in (logged, *runs)):
            self._compare_mappings(logged, runs, field)
        elif _are_sequences_of_one_length(runs):
            self._compare_sequences(logged, runs, field)
        elif self._may_be_another_run(logged, runs):
            self.varying.add(field)
        else:
            self.differing.add(field)

    def _compare_mappings(self, logged: Mapping[Any, Any], runs: Sequence[Mapping[Any, Any]], field: str) -> None:
        """Compare the items that all runs have by their keys, and those with random keys in their order."""
        common_keys = set(runs[0]).intersection(*runs)
        if isinstance(logged, RecordFields):  # name a field that only the log has
            common_keys |= set(logged).difference(*runs)
        for key in common_keys:
            values = [run.get(key, _MISSING) for run in runs]
            if _has_new_default(key, logged, runs) and logged[key] not in values:
                self.defaulted.add(_inner_field(field, key))
            else:
                self.compare(logged.get(key, _MISSING), values, _inner_field(field, key))
        other_items = [_items_without(run, common_keys) for run in runs]
        self.compare(_items_without(logged, common_keys), other_items, field)

    def _compare_sequences(self, logged: Any, runs: Sequence[Any], field: str) -> None:
        first = runs[0]
        if type(logged) is not type(first) or len(logged) != len(first):
            self.differing.add(field)
            return
        if self.in_any_order and _is_permutation(logged, first):
            return
        for item, *items in zip(logged, *runs, strict=True):
            self.compare(item, items, field)

    def _may_be_another_run(self, logged: Any, runs: Sequence[Any]) -> bool:
        """Return whether a further run could give the logged value, which none of ``runs`` has given."""
        is_constant = all(run == runs[0] for run in runs)
        has_other_type = type(logged) not in map(type, runs)
        if is_constant or has_other_type:
            return False
        with suppress(TypeError):  # values without an order
            ordered = sorted(runs)
            if self.is_bounded and runs in (ordered, ordered[::-1]):  # the value rises or falls with the clock
                return bool(ordered[0] <= logged <= ordered[-1])
        return True


def _has_new_default(key: Any, logged: Mapping[Any, Any], runs: Sequence[Mapping[Any, Any]]) -> bool:
    """Return whether the log has a field's old default, and a run has its new default."""
    has_old_default = isinstance(logged, RecordFields) and key in logged.old_defaults
    return has_old_default and any(isinstance(run, RecordFields) and key in run.new_defaults for run in runs)


def _are_sequences_of_one_length(values: Sequence[Any]) -> bool:
    if not all(isinstance(value, list | tuple) for value in values):
        return False
    lengths = {len(value) for value in values}
    return len(lengths) == 1


def _is_permutation(one: Any, other: Any) -> bool:
    """Return whether two lists have the same items. The order of a tuple always counts."""
    if not isinstance(one, list):
        return False
    return Counter(map(repr, one)) == Counter(map(repr, other))


def _inner_field(field: str, key: Any) -> str:
    """Return the name under which a report shows the item ``key`` of ``field``. Only a text key extends the name."""
    if not isinstance(key, str):
        return field
    return f"{field}.{key}" if field else key


def _items_without(mapping: Mapping[Any, Any], left_out: set[Any]) -> tuple[Any, ...]:
    return tuple((key, value) for key, value in mapping.items() if key not in left_out)
