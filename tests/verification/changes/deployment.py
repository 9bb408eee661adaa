"""Deploys a generated pair in a sandbox, runs calls, and rolls back or activates. A model of plain dicts is the oracle.

The rule: a change is refused while the old code can still run, or every row, index and timer is right afterwards. A
correctly declared change whose data is in order must not be refused.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from random import Random
from typing import Any
from unittest import mock

import replog
from replog.apply import submission_format
from replog.apply.submission_format import ActivateMachine, MigrateStep
from replog.service import migration  # this path also exists in release 0.3, so the same seeds can run against it
from replog.testing import Sandbox

from .pairs import TIMER_CHANGES, Classes, Fields, Pair, fields_of, results_of, row_of

ROWS = 24
"""More than a starting node samples."""
STEPS_MAX = 1_000


class Violation(AssertionError):
    """The cluster broke the rule. ``args`` are the kind of violation and the details."""


def require(condition: object, kind: str, *details: object) -> None:
    if not condition:
        raise Violation(kind, *details)


class Model:
    """What the service must hold: rows, settings and timers, with the types of the version in force."""

    def __init__(self, pair: Pair) -> None:
        self._pair = pair
        self.rows: dict[int, Fields] = {}
        self.settings: dict[str, Any] = {}
        self.timers: dict[int, str] = {}
        self.visits: dict[int, str] = {}
        """The results of the timers that are due between the deploy and the activation."""

    def bad_keys(self) -> list[int]:
        """Return the keys of the rows that the new version cannot convert, or whose unique code it would repeat."""
        changes, codes = self._pair.changes, {key: row["code"] for key, row in self.rows.items()}
        if "code_to_number" in changes:
            codes = {key: int(code) if code.isdigit() else None for key, code in codes.items()}
        counts = Counter(codes.values())
        return [key for key, code in codes.items() if code is None or ("unique_code" in changes and counts[code] > 1)]

    def bad_settings(self) -> list[str]:
        is_converted = "setting_to_number" in self._pair.changes
        return [key for key, text in self.settings.items() if is_converted and not text.isdigit()]

    def activate(self) -> None:
        self.rows = {key: self._pair.up(row) for key, row in self.rows.items()}
        self.settings = {key: self._pair.setting_up(text) for key, text in self.settings.items()}


class Deployment:
    """The life of one pair. ``run`` returns how it ended, or raises ``Violation``."""

    def __init__(self, seed: int) -> None:
        self._random = random = Random(seed)
        self.pair = Pair.draw(random)
        self._classes, self._model = Classes(self.pair), Model(self.pair)
        self._sandbox = Sandbox(self._classes.old())
        self._awkward_rate = random.choice((0.0, 0.1, 0.4))
        self._is_deployed = self._is_active = False
        self._client = self._classes.old
        self._next_code = 100

    def run(self) -> str:
        random, classes, pair = self._random, self._classes, self.pair
        self._put({key: self._row(is_awkward=key > 16) for key in range(ROWS)})
        self._calls(6)
        try:
            self._sandbox.restart(classes.new(has_spare_table=pair.style != "undeclared")())
        except replog.SchemaChanged as error:
            is_undeclared = pair.style != "previous" and not pair.changes.isdisjoint({"index_function", "timer"})
            require(is_undeclared, "a declared change was refused", error)
            return self._roll_back("refused at the deploy")
        self._is_deployed = True
        if pair.style != "previous" and "index_function" in pair.changes:
            # Every stored row has kept its value. The old code could not read the entries of other rows.
            self._check(classes.new() if pair.style == "undeclared" else classes.old, "after the deploy", is_new=True)
            return "deployed"
        self._visit_awkward_rows()
        self._calls(6)
        if pair.style == "undeclared" and random.random() < 0.5:
            self._check(classes.new(), "after the deploy", is_new=True)
            return "deployed"
        if pair.style == "undeclared" or random.random() < 0.3:
            return self._roll_back("rolled back")
        if not self._activate(has_calls=True):
            if random.random() < 0.5 or "timer" in pair.changes:
                return self._roll_back("aborted")
            self._repair()
            require(self._activate(has_calls=False), "the activation failed after the repair")
        self._sandbox.restart(classes.cleaned_up()())
        self._check(classes.cleaned_up(), "after the activation", is_new=True)
        return "activated"

    # --- calls ---

    def _row(self, *, is_awkward: bool = True) -> Fields:
        """Return a row of the old type. An awkward one has a value that some change cannot convert or restore."""
        random, self._next_code = self._random, self._next_code + 1
        row = {"code": str(self._next_code), "amount": random.choice((10, 2000)), "kind": "PLAIN", "note": ""}
        if is_awkward and random.random() < self._awkward_rate:
            awkward = {"code": random.choice(("x", "101", "0101")), "amount": 700, "kind": "RARE", "note": "call first"}
            row |= {name: awkward[name] for name in random.sample(list(awkward), 2)}
        return row

    def _call(self, method: Any, *arguments: Any) -> bool:
        """Return whether a command succeeded. Only one that goes through ``down``, or makes a duplicate, may fail."""
        try:
            self._sandbox.call(method, *arguments)
        except replog.CommandFailed as error:
            may_fail = self._is_deployed and not self._is_active and self.pair.style == "down" and self._awkward_rate
            require(may_fail, "a command failed", error)
            return False
        return True

    def _put(self, rows: dict[int, Fields]) -> None:
        cls = self._classes.new_row if self._is_active else self._classes.old_row
        if self._call(self._client.put, {key: row_of(cls, row) for key, row in rows.items()}):
            self._model.rows |= rows

    def _calls(self, count: int) -> None:
        random, model = self._random, self._model
        for _ in range(count):
            client, key, other = self._client, random.choice(list(model.rows)[-12:]), random.randrange(17, 2 * ROWS)
            match random.choice(("put", "add", "add", "move", "remove", "setting", "remind")):
                case "put":
                    self._put({other: self.pair.up(self._row(is_awkward=False)) if self._is_active else self._row()})
                case "add" if self._call(client.add, key, 1):
                    model.rows[key] = model.rows[key] | {"amount": model.rows[key]["amount"] + 1}
                case "move" if self._call(client.move, key, other):
                    model.rows[other] = model.rows.pop(key)
                case "remove" if len(model.rows) > 1 and self._call(getattr(client, "discard", client.remove), key):
                    del model.rows[key]
                case "setting" if not self._is_active:
                    text = random.choice(("large", "07")) if random.random() < self._awkward_rate else "7"
                    if self._call(client.settings.put, str(key), text):
                        model.settings[str(key)] = text
                case "remind" if not self._is_active and (not self._is_deployed or self.pair.style == "previous"):
                    self._remind()

    def _remind(self) -> None:
        change, key = TIMER_CHANGES[self.pair.timer], len(self._model.timers)
        self._call(self._client.remind, key, value := self._random.choice(change.values))
        self._model.timers[key] = repr(change.meaning(value))

    def _visit_awkward_rows(self) -> None:
        """Let timers read and write the rows that the new code may be unable to convert or restore."""
        for key in range(17, ROWS):
            self._sandbox.call(self._client.visit_later, key)
            self._model.visits[-key] = "visited"
        self._sandbox.advance(timedelta(minutes=1))

    def _repair(self) -> None:
        """Delete the bad rows and correct the bad settings. With ``down``, only the old code can read them."""
        sandbox, model, has_down = self._sandbox, self._model, self.pair.style == "down"
        if has_down:
            self._abort()
            sandbox.restart(self._classes.old())
        for key in model.bad_keys():
            sandbox.call(self._client.remove, key)
            del model.rows[key]
        for name in model.bad_settings():
            sandbox.call(self._client.settings.put, name, "7")
            model.settings[name] = "7"
        if has_down:
            sandbox.restart(self._classes.new()())

    # --- the operator ---

    @property
    def _versions(self) -> Any:
        return self._sandbox._applier.versions

    def _activate(self, *, has_calls: bool) -> bool:
        """Run the activation with calls and restarts between its steps. Return whether the version took effect."""
        sandbox, model, random = self._sandbox, self._model, self._random
        sandbox._apply(ActivateMachine(2, 1))
        for _ in range(STEPS_MAX):
            if self._versions.machine == 2 and not self._is_active:
                bad = [*model.bad_keys(), *model.bad_settings()]
                is_convertible = not model.bad_settings() and all(row["code"].isdigit() for row in model.rows.values())
                require(not bad, f"a version took effect over {'duplicates' if is_convertible else 'bad rows'}", bad)
                model.activate()
                self._is_active, self._client = True, self._classes.cleaned_up()
            if (progress := self._versions.migration) is None or progress.error:
                break
            self._calls(has_calls and random.random() < 0.4)
            if random.random() < 0.05:
                sandbox.restart(self._classes.new()())
            sandbox._apply(MigrateStep(2, progress.steps))
        if self._is_active:
            require(self._versions.migration is None, "the migration is stranded", self._versions)
        else:
            has_cause = model.bad_keys() or model.bad_settings() or (model.timers and "timer" in self.pair.changes)
            require(has_cause, "an activation was refused without a cause", self._versions)
            self._calls(2 * has_calls)
        return self._is_active

    def _abort(self) -> None:
        if self._versions.migration is not None:
            require(hasattr(submission_format, "AbortActivation"), "a preparation cannot be given up")
            self._sandbox._apply(submission_format.AbortActivation(2, self._versions.aborts))
        while (progress := self._versions.migration) is not None:
            require(progress.steps < STEPS_MAX and not progress.error, "the abort is stranded", progress)
            self._sandbox._apply(MigrateStep(2, progress.steps))

    def _roll_back(self, outcome: str) -> str:
        self._abort()
        try:
            self._sandbox.restart(self._classes.old())
        except replog.ReplogError as error:
            raise Violation("the old code was refused", error) from error
        self._check(self._classes.old, "after the rollback", is_new=False)
        return outcome

    # --- the oracle ---

    def _check(self, cls: Any, when: str, *, is_new: bool) -> None:
        """Compare all rows, indexes and timers with the model. ``is_new`` selects the index function."""
        sandbox, model = self._sandbox, self._model
        try:
            rows = {key: fields_of(row) for key, row in sandbox.rows(cls.rows).items()}
            settings = sandbox.rows(cls.settings)
        except TypeError as error:
            raise Violation(f"a row has the wrong type {when}", error) from error
        require((rows, settings) == (model.rows, model.settings), f"a row is wrong {when}", rows, model.rows)
        orders = {"by_size": sorted(rows, key=lambda key: (self.pair.is_large(rows[key], is_new=is_new), key))}
        if self._is_active and "unique_code" in self.pair.changes:
            orders["by_code"] = sorted(rows, key=lambda key: rows[key]["code"])
        entries = [key for key in sandbox.rows(b"") if b"#" in key.partition(b"/")[0] or key[:1] in b"+!"]
        require(len(entries) == len(orders) * len(rows), f"an index has stray or missing entries {when}", entries)
        for name, order in orders.items() if self.pair.style != "down" or self._is_active or not is_new else ():
            require(sandbox.call(cls.indexed, name) == order, f"an index is wrong {when}", name)
        sandbox.advance(timedelta(days=2))
        results = sandbox.rows(results_of(cls))
        require(results == model.timers | model.visits, f"a timer is lost or wrong {when}", sandbox.timer_failures)


@contextmanager
def small_steps() -> Iterator[None]:
    """Make each migration take many steps, and keep the failures of timers out of the output."""
    logging.disable()
    try:
        with mock.patch.object(migration, "STEP_KEYS_MAX", 5):
            yield
    finally:
        logging.disable(logging.NOTSET)
