"""Generates a *history*: an operator ships a generated pair while clients call. A model of plain dicts is the oracle.

Between any two steps, the operator may interrupt a command, abort, correct the code, roll back, restart, take a backup
or erase. The rules are:

- A change is refused while the old code can still run, or every row, index, timer and result is right afterwards.
- A correctly declared change whose data is in order is not refused.
- An acknowledged write reads back.
- The code that last ran starts.
- Every backup with its archive restores with the last build alone.
"""

import functools
import logging
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from random import Random
from typing import Any
from unittest import mock

import replog
from replog.apply.submission_format import Erase
from replog.service.versions import migration
from replog.wire.upgrade_messages import UpgradeAction, UpgradeAnswer, UpgradeState

from .cluster import Cluster, Request, version_after_restore
from .pairs import (
    IMPURITIES,
    TIMER_CHANGES,
    Classes,
    Fields,
    Pair,
    Receipt,
    RenamedReceipt,
    fields_of,
    results_of,
    row_of,
)

ROWS = 24
"""More than a starting node samples."""
STEPS_MAX = 1_000
HISTORIES_PER_PAIR = 4
"""Consecutive seeds share a pair, because building its classes takes as long as a history."""
classes_of = functools.lru_cache(maxsize=1)(Classes)


def pair_of(seed: int) -> Pair:
    return Pair.draw(Random(f"pair {seed // HISTORIES_PER_PAIR}"))


class Violation(AssertionError):
    """The cluster broke the rule. ``args`` are the kind of violation and the details."""


class _RollBack(Exception):
    """The operator gives the change up in the middle of a command."""


def wrong_fields(found: dict[int, Fields], expected: dict[int, Fields]) -> str:
    """Name the fields in which rows differ, so that different faults count as different kinds of violation."""
    pairs = ((found.get(key, {}), expected.get(key, {})) for key in found | expected)
    return ", ".join(sorted({name for one, other in pairs for name in one | other if one.get(name) != other.get(name)}))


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
        self.kept_fees: dict[int, int] = {}
        """The results of the jobs whose handler has failed."""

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
        self.pair = pair_of(seed)
        self._classes, self._model = classes_of(self.pair), Model(self.pair)
        self._cluster = Cluster(self._classes.old)
        self._awkward_rate = random.choice((0.0, 0.1, 0.4))
        self._is_deployed = self._is_active = self._is_corrected = False
        self._client = self._classes.old
        self._next_code = 100
        self._backups = [self._cluster.back_up()]
        self._has_had_cause = False
        """Whether the activation has had a reason to fail at some time during the operator's present command."""

    def run(self) -> str:
        try:
            return self._ship()
        except _RollBack:
            return self._check_rollback("rolled back")

    def _ship(self) -> str:
        random, pair = self._random, self.pair
        if "merge_owners" in pair.changes:
            self._cluster.call(self._client.set_owners)
        is_awkward = random.random() < 0.6  # otherwise the trial passes, and only a later write can stop the version
        self._put({key: self._row(is_awkward=is_awkward and key > 16) for key in range(ROWS)})
        self._calls(6)
        try:
            self._deploy(self._new)
        except replog.SchemaChanged as error:
            require(self._is_undeclared, "a declared change was refused", error)
            return self._roll_back("refused at the deploy")
        self._is_deployed = True
        if pair.style != "previous" and "index_function" in pair.changes:
            # Every stored row has kept its value. The old code could not read the entries of other rows.
            self._check(self._new if pair.style == "undeclared" else self._classes.old, "after the deploy", is_new=True)
            return "deployed"
        self._visit_awkward_rows()
        self._calls(6)
        if pair.style == "undeclared" and random.random() < 0.5:
            self._check(self._new, "after the deploy", is_new=True)
            return "deployed"
        if pair.style != "undeclared" and random.random() < 0.5:
            self._dry_run()
        if pair.style == "undeclared" or random.random() < 0.15:
            return self._roll_back("rolled back")
        if not any(self._activate(is_disturbed=True) for _ in range(2)):
            if random.random() < 0.3 or "timer" in pair.changes:
                return self._roll_back("aborted")
            self._correct()
            self._repair()
            require(self._activate(is_disturbed=False), "the activation failed after the repair")
        return self._finish()

    def _finish(self) -> str:
        self._check_restore()
        if self.pair.has_third and self._is_corrected and self._random.random() < 0.5:
            require(self._command(UpgradeAction.ACTIVATE, 3).machine_version == 3, "the third version was refused")
            self._model.rows = {key: row | {"kind": "PLAIN"} for key, row in self._model.rows.items()}
        else:
            self._cluster.restart(self._classes.cleaned_up(is_corrected=self._is_corrected)())
        self._check(self._cluster.code, "after the activation", is_new=True)
        return "activated"

    @property
    def _new(self) -> Any:
        return self._classes.new(is_corrected=self._is_corrected)

    @property
    def _is_undeclared(self) -> bool:
        return self.pair.style != "previous" and not self.pair.changes.isdisjoint({"index_function", "timer"})

    @property
    def _fault(self) -> str:
        return "" if self._is_corrected else self.pair.fault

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
        """Return whether a command succeeded. Only one that goes through ``down`` may fail."""
        try:
            self._cluster.call(method, *arguments)
        except replog.CommandFailed as error:
            has_down = self.pair.has_third if self._is_active else self._is_deployed and self.pair.style == "down"
            require(has_down and self._awkward_rate, "a command failed", error)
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
            before = dict(model.rows)
            match random.choice(("put", "put", "add", "move", "remove", "setting", "remind", "hold", "job")):
                case "hold" if "add_held" in self.pair.changes and self._is_deployed:
                    self._hold(key)
                case "job" if self.pair.has_queue:
                    self._run_job(key if random.random() < 0.8 else -1)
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
            for written in (one for one, row in model.rows.items() if row is not before.get(one)):
                stored = fields_of(self._cluster.rows(client.rows.only(written))[written])
                wrong = wrong_fields({written: stored}, {written: model.rows[written]})
                require(not wrong, f"an acknowledged write does not read back ({wrong})", stored)
            self._has_had_cause |= self._has_cause()

    def _hold(self, key: int) -> None:
        """Call a new command that sets a new field. Before the activation, it may fail."""
        try:
            self._cluster.call((self._client if self._is_active else self._new).hold, key)
        except replog.CommandFailed as error:
            require(not self._is_active or self.pair.has_third, "a command failed", error)
        else:
            row = self._model.rows[key]
            self._model.rows[key] = row | {"amount": row["amount"] - 1, "held": row.get("held", 0) + 1}

    def _run_job(self, key: int) -> None:
        """Finish a job whose handler adds its fee to a row. The handler fails if there is no such row."""
        call, queue, model = self._cluster.call, self._client.charges, self._model
        receipt = RenamedReceipt if self._is_active and "rename_fee" in self.pair.changes else Receipt
        call(queue.push, key)
        job = call(queue.take, has_result=True)
        try:
            call(queue.complete, job.id, job.attempt, receipt(2))
        except replog.CommandFailed as error:
            raise Violation("a finished job was not acknowledged", error) from error
        if (left := call(queue.get, job.id)) is None:
            model.rows[key] = model.rows[key] | {"amount": model.rows[key]["amount"] + 2}
        else:
            require(left.failed_handler == "on_done" and (key < 0 or self._awkward_rate), "a handler failed", left)
            model.kept_fees[job.id] = 2

    def _remind(self) -> None:
        change, key = TIMER_CHANGES[self.pair.timer], len(self._model.timers)
        self._call(self._client.remind, key, value := self._random.choice(change.values))
        self._model.timers[key] = repr(change.meaning(value))

    def _visit_awkward_rows(self) -> None:
        """Let timers read and write the rows that the new code may be unable to convert or restore."""
        for key in range(17, ROWS):
            self._cluster.call(self._client.visit_later, key)
            self._model.visits[-key] = "visited"
        self._cluster.advance(timedelta(minutes=1))

    def _repair(self) -> None:
        """Delete the bad rows and correct the bad settings. With ``down``, only the old code can read them."""
        cluster, model, has_down = self._cluster, self._model, self.pair.style == "down"
        if has_down:
            self._abort()
            self._deploy(self._classes.old)
        for key in model.bad_keys():
            cluster.call(self._client.remove, key)
            del model.rows[key]
        for name in model.bad_settings():
            cluster.call(self._client.settings.put, name, "7")
            model.settings[name] = "7"
        while "rename_fee" in self.pair.changes and model.kept_fees:
            cluster.call(self._client.charges.discard, model.kept_fees.popitem()[0])
        if has_down:
            self._deploy(self._new)

    # --- the operator ---

    def _deploy(self, code: Any) -> None:
        self._cluster.restart(code())

    def _turn(self) -> None:
        """Let the cluster do one step, and follow it with the model."""
        cluster, model = self._cluster, self._model
        cluster.turn()
        if cluster.versions.machine == 2 and not self._is_active:
            require(not self._is_impure(), "an impure conversion took effect")
            require(not (bad := [*model.bad_keys(), *model.bad_settings()]), "a version took effect over bad rows", bad)
            model.activate()
            self._is_active, self._client = True, self._classes.cleaned_up()

    def _command(self, action: UpgradeAction, version: int = 0, *, is_disturbed: bool = False) -> Any:
        """Run a command of the operator. Return its last answer, or None if it was interrupted."""
        request, self._has_had_cause = Request(self._cluster, action, version), self._has_cause()
        for _ in range(STEPS_MAX):
            if (answer := request.ask()) is not None:
                return answer
            if is_disturbed and self._disturb(may_abort=action is UpgradeAction.ACTIVATE):
                self._cluster.leader.now_s += 60
                return None
            self._turn()
        raise Violation("a command never ends", action, self._cluster.versions)

    def _disturb(self, *, may_abort: bool) -> bool:
        """Do what may happen between two steps. Return whether the operator's command is interrupted."""
        cluster = self._cluster
        self._calls(self._random.random() < 0.5)
        actions = "interrupt", "abort", "correct", "roll back", "restart", "back up", "erase"
        match self._random.choice((*actions, *[""] * 40)):
            case "roll back" if not self._is_active:
                if may_abort and cluster.versions.migration:  # a dry run or a trial needs no abort
                    self._abort()
                if not self._is_active:
                    self._deploy_old_code()
                    if self._random.random() < 0.4:
                        raise _RollBack
                    self._deploy(self._new)
                    return True
            case "interrupt":
                return True
            case "abort" if may_abort:
                self._abort()
                self._has_had_cause = True
            case "correct" if not self._is_active:
                self._correct()
            case "restart":
                try:
                    cluster.restart()
                except replog.ReplogError as error:
                    raise Violation("the code that last ran does not start", error) from error
            case "back up":
                restored = version_after_restore(backup := cluster.back_up())
                require(restored == cluster.versions.machine, "a restored cluster activated a version by itself")
                self._backups.append(backup)
            case "erase":
                cluster._apply(Erase())
        return False

    def _settle(self) -> None:
        """Let the cluster finish what it does without an operator."""
        for _ in range(STEPS_MAX):
            self._turn()
            if not self._cluster.is_working:
                return
        raise Violation("the steps never end", self._cluster.versions)

    def _dry_run(self) -> None:
        answer: UpgradeAnswer | None = self._command(UpgradeAction.DRY_RUN, 2, is_disturbed=True)
        if answer is not None:
            require(answer.state is UpgradeState.PASSED or self._has_had_cause, "a dry run failed without a cause")
            self._command(UpgradeAction.ABORT_DRY_RUN)
        self._settle()
        require(self._cluster.versions.migration is None, "a dry run stays open")

    def _activate(self, *, is_disturbed: bool) -> bool:
        """Return whether the version has taken effect."""
        answer = self._command(UpgradeAction.ACTIVATE, 2, is_disturbed=is_disturbed)
        self._settle()
        if self._is_active:
            require(self._cluster.versions.migration is None, "the migration is stranded", self._cluster.versions)
        else:
            require(answer is None or self._has_had_cause, "an activation was refused without a cause", answer)
            self._calls(2 * is_disturbed)
        return self._is_active

    def _correct(self) -> None:
        """Deploy the corrected build. Unless steps are running, a node with the first build must store its deltas."""
        if self._is_corrected:
            return
        cluster, self._is_corrected = self._cluster, True
        other_node = cluster.back_up()
        self._deploy(self._new)
        if not cluster.is_working:
            self._calls(3)
            require(cluster.replay(other_node, other_node.code) == cluster.digest, "the first build cannot follow")

    def _abort(self) -> None:
        answer = self._command(UpgradeAction.ABORT)
        if answer.state is UpgradeState.DONE:
            self._settle()
            require(self._cluster.versions.newest_machine == answer.machine_version, "an abort missed the activation")
        else:
            require(self._is_active, "an abort was refused", answer)

    def _roll_back(self, outcome: str) -> str:
        self._abort()
        self._deploy_old_code()
        return self._check_rollback(outcome)

    def _deploy_old_code(self) -> None:
        try:
            self._deploy(self._classes.old)
        except replog.ReplogError as error:
            raise Violation("the old code was refused", error) from error
        require(not self._cluster._applier.is_refuted, "the old code was refused")

    def _check_rollback(self, outcome: str) -> str:
        self._check(self._classes.old, "after the rollback", is_new=False)
        self._check_restore()
        return outcome

    # --- the oracle ---

    def _is_impure(self) -> bool:
        """Return whether a result depends on more than its row. ``down`` discards the time that it reads."""
        return self._fault in IMPURITIES and self.pair.faulty != "down"

    def _has_cause(self) -> bool:
        """Return whether the new version may be refused now."""
        model, changes = self._model, self.pair.changes
        return not self._is_active and bool(
            self._is_impure()
            or (self._fault == "raises" and any(row["amount"] == 700 for row in model.rows.values()))
            or model.bad_keys()
            or model.bad_settings()
            or (model.timers and "timer" in changes)
            or (model.kept_fees and "rename_fee" in changes)
        )

    def _check_restore(self) -> None:
        cluster, kind = self._cluster, "a backup with its archive does not restore"
        try:
            for backup in self._backups:
                require(cluster.replay(backup, cluster.code) == cluster.digest, kind)
        except replog.ReplogError as error:
            raise Violation(kind, error) from error

    def _check(self, cls: Any, when: str, *, is_new: bool) -> None:
        """Compare all rows, indexes and timers with the model. ``is_new`` selects the index function."""
        cluster, model = self._cluster, self._model
        try:
            rows = {key: fields_of(row) for key, row in cluster.rows(cls.rows).items()}
            settings = cluster.rows(cls.settings)
        except TypeError as error:
            raise Violation(f"a row has the wrong type {when}", error) from error
        require(rows == model.rows, f"a row is wrong {when} ({wrong_fields(rows, model.rows)})", rows, model.rows)
        require(settings == model.settings, f"a setting is wrong {when}", settings, model.settings)
        orders = {"by_size": sorted(rows, key=lambda key: (self.pair.is_large(rows[key], is_new=is_new), key))}
        if self._is_active and "unique_code" in self.pair.changes:
            orders["by_code"] = sorted(rows, key=lambda key: rows[key]["code"])
        entries = [key for key in cluster.rows(b"") if key.startswith((b"rows#", b"+", b"!"))]
        require(len(entries) == len(orders) * len(rows), f"an index has stray or missing entries {when}", entries)
        for name, order in orders.items() if self.pair.style != "down" or self._is_active or not is_new else ():
            require(cluster.call(cls.indexed, name) == order, f"an index is wrong {when}", name)
        for job, fee in model.kept_fees.items():
            require([*vars(cluster.call(cls.charges.result_of, job)).values()] == [fee], f"a result is wrong {when}")
        cluster.advance(timedelta(days=2))
        results = cluster.rows(results_of(cls))
        require(results == model.timers | model.visits, f"a timer is lost or wrong {when}", cluster.timer_failures)


@contextmanager
def small_steps() -> Iterator[None]:
    """Make each migration take many steps, and keep the failures of timers out of the output."""
    logging.disable()
    try:
        with mock.patch.object(migration, "STEP_KEYS_MAX", 5):
            yield
    finally:
        logging.disable(logging.NOTSET)
