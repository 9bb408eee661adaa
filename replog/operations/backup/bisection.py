"""Finds a command before which an invariant holds and after which it fails, by binary search as in ``git bisect``.

The log is replayed only once. The search then moves the state back and forth
with that replay's journal, so it sees exactly the states that the replicas had, also between the commands of a slot.
It checks the invariant about log2(n) times for n commands.
"""

from contextlib import closing
from itertools import islice
from typing import Final

import attrs
import msgspec

from replog.apply.deploys.versions import VERSIONS_KEY, Versions, read_versions
from replog.apply.execution.state_access import Reader
from replog.apply.metadata import flush
from replog.apply.offline_replay import UNFLUSHED_KEYS_MAX
from replog.errors import ConfigError, Refused, error_text
from replog.paxos.ballot import Slot
from replog.service.service import Service
from replog.service.tools.json.cli_values import closest
from replog.service.tools.replay.stored_values import layouts_of
from replog.state_machine import StateMachine, version_range
from replog.storage.state.interface import StateStore
from replog.storage.state.write_buffer import buffer_bytes_max, size_of

from .write_journal import Step, WriteJournal

_OWN_CHECK: Final = "violations"
"""The name of the invariant that a class defines by overriding ``violations``."""


@attrs.frozen(kw_only=True)
class Culprit:
    """A step that broke an invariant.

    Attributes:
        violations: The invariant's messages just after the step.
        others: The other invariants that fail at the end of the range.
    """

    invariant: str
    step: Step
    violations: list[str]
    others: list[str]

    @property
    def has_raised(self) -> bool:
        """Whether the invariant raised an exception other than ``AssertionError``, as one with a mistake does."""
        return self.violations[0].startswith(f"{self.invariant} raised ")


def invariant_names(machine: StateMachine, wanted: str) -> list[str]:
    """Return the names of the invariants to search for: ``wanted``, or all. Raise ``ConfigError`` if there is none."""
    names = [name for layout in layouts_of(machine) for name, _, _ in layout.invariants]
    if type(machine).violations not in (Service.violations, StateMachine.violations):
        names.append(_OWN_CHECK)
    if not names:
        how = (
            "mark a method with @replog.invariant" if isinstance(machine, Service) else "override its violations method"
        )
        raise ConfigError(f"{type(machine).__name__} has no invariant; {how}. A subclass in a new file can do that.")
    names = list(dict.fromkeys(names))
    if not wanted:
        return names
    if wanted not in names:
        known = closest(wanted, names) or f"; it has {', '.join(names)}."
        raise ConfigError(f"{type(machine).__name__} has no invariant {wanted:.100}{known}")
    return [wanted]


class Bisection:
    """Searches a journal of all keys. ``store`` must have the state after its last step."""

    def __init__(self, machine: StateMachine, store: StateStore, journal: WriteJournal) -> None:
        self._machine = machine
        self._store = store
        self._journal = journal
        self._position = len(journal)
        """The number of steps that the state includes."""
        self._unflushed_bytes = 0

    def check_end(self, names: list[str], bad: Slot) -> dict[str, list[str]]:
        """Return the violations after ``bad`` of each invariant that the version in force there has.

        Raises:
            Refused: None of them fails, and an invariant that matters is not among them.
        """
        position = self._journal.count_through(bad)
        checked = {name: found for name in names if (found := self._check(name, position)) is not None}
        newest = {name for layout in islice(layouts_of(self._machine), 1) for name, _, _ in layout.invariants}
        unchecked = [name for name in names if name not in checked and (name in newest or not checked)]
        if unchecked and not any(checked.values()):
            raise Refused(
                f"{unchecked[0]} cannot be checked after slot {bad:,}, because the class of version "
                f"{read_versions(self._store).machine}, which is in force there, does not have it. Declare it in that "
                "class, or name a slot of another version with --bad."
            )
        return checked

    def find(self, failing: list[str], good: Slot, bad: Slot) -> Culprit:
        """Search between two slots for the first invariant that holds after ``good``, of those that fail after ``bad``.

        Raises:
            Refused: They fail as far back as they can be checked.
        """
        low = self._journal.count_through(good)
        high = self._journal.count_through(bad)
        at_start = {name: self._check(name, low) for name in failing}
        name = next((name for name in failing if not at_start[name]), "")
        if not name:
            violation = (at_start[failing[0]] or [""])[0]
            if good:
                place = f"after slot {good:,}"
                advice = "Use an older backup"
            else:
                place = "on the empty state"
                advice = "Make it accept the empty state"
            raise Refused(
                f"the invariant already fails {place}, where the search begins: {violation}. {advice}, "
                "or name a slot after which it holds with --good."
            )
        while high - low > 1:
            middle = (low + high) // 2
            low, high = (low, middle) if self._check(name, middle) else (middle, high)
        step = self._journal[low]
        violations = self._check(name, high) or []
        if self._check(name, low) is None:
            raise Refused(
                f"the invariant fails as soon as version {step.command.version} takes effect in slot "
                f"{step.command.slot:,}: {violations[0]}. The class of the version before does not have it; declare it "
                "there too, to search further back."
            )
        return Culprit(invariant=name, step=step, violations=violations, others=[one for one in failing if one != name])

    def _check(self, name: str, position: int) -> list[str] | None:
        """Return an invariant's violations after ``position`` steps, or None if the version in force lacks it."""
        self._move(position)
        machine = self._machine
        oldest, newest = version_range(machine)
        if not oldest <= read_versions(self._store).machine <= newest:
            return None
        found = None
        with closing(Reader(self._store)) as view:
            try:
                if isinstance(machine, Service) and name != _OWN_CHECK:
                    found = machine._replog_violations(view, name)
                else:
                    found = list(machine.violations(view))
            except Exception as error:
                found = [f"{name} raised {error_text(error).decode()}"]
        if view.failure is not None:
            raise view.failure  # it would look like a violation
        return found

    def _move(self, position: int) -> None:
        """Redo or undo steps until the state includes exactly the first ``position`` of them."""
        for number in range(self._position, position):
            step = self._journal[number]
            self._write({key: after for key, _, after in step.changes}, step.versions_after)
        for number in reversed(range(position, self._position)):
            step = self._journal[number]
            self._write({key: before for key, before, _ in step.changes}, step.versions_before)
        self._position = position

    def _write(self, changes: dict[bytes, bytes | None], versions: Versions | None) -> None:
        store = self._store
        store.write(changes)
        self._unflushed_bytes += size_of(changes)
        if versions is not None:
            store.put_record(VERSIONS_KEY, msgspec.msgpack.encode(versions))
        if (keys := store.unflushed_keys) >= UNFLUSHED_KEYS_MAX or self._unflushed_bytes >= buffer_bytes_max(keys):
            flush(store, store.durable_through)
            self._unflushed_bytes = 0
