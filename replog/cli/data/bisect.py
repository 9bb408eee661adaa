"""``replog bisect``: replay the log, and find the command that broke an invariant."""

from contextlib import ExitStack
from typing import Annotated, Any

import attrs
from cyclopts import Parameter

from replog.cli.inputs.machine_loader import load_machine
from replog.cli.kit.exit_codes import ExitCode
from replog.cli.kit.options import AsJson, WholeNumber
from replog.cli.kit.printing import print_json, print_line, print_note
from replog.cli.kit.signals import cleaning_up_on_termination
from replog.cli.views.progress import bytes_progress
from replog.cli.views.replay_view import (
    FirstBackup,
    LogEndpoints,
    ReplayedArchive,
    ReplayedMachine,
    change_fields,
    opened_source,
    print_change,
    step_fields,
    step_line,
    warn_of_missing_end,
)
from replog.errors import ConfigError, Refused
from replog.paxos.ballot import Slot
lazy from replog.operations.backup.bisection import Bisection, Culprit, invariant_names
lazy from replog.operations.backup.write_journal import journaled_replay
lazy from replog.service.tools.replay.stored_values import StoredValues

_SHOWN_MAX = 10


@cleaning_up_on_termination()
def bisect(
    *,
    state_machine: ReplayedMachine,
    backup: FirstBackup = None,
    archive: ReplayedArchive = None,
    endpoints: LogEndpoints = (),
    invariant: Annotated[str, Parameter(metavar="NAME", show_default=False)] = "",
    good: Annotated[WholeNumber | None, Parameter(metavar="SLOT")] = None,
    bad: Annotated[WholeNumber | None, Parameter(metavar="SLOT")] = None,
    json: AsJson = False,
) -> int:
    """Find a call before which an invariant holds and after which it fails, as `git bisect` would.

    The invariant may be new: add it to your code, or to a subclass. The command replays the log as
    `replog history` does, and keeps every write in the temporary directory (TMPDIR). It exits with code 1 if it finds
    a call, and with 0 if the invariants hold at the end.

    Example: `replog bisect --state-machine check:Billing --backup latest.backup --archive wal`

    Args:
        invariant: The invariant to search for. By default, the first that holds at the start and fails at the end.
        good: A slot after which the invariant holds. By default, the search begins with the backup.
        bad: A slot after which it fails. By default, the last slot.
    """
    machine = load_machine(state_machine)
    names = invariant_names(machine, invariant)
    with opened_source(backup, archive, endpoints) as source, ExitStack() as stack:
        first = Slot(source.began_after if good is None else good)
        if not source.began_after <= first <= (source.last_slot if bad is None else bad) <= source.last_slot:
            raise source.obstacle or ConfigError(
                f"--good and --bad must be in that order, from slot {source.began_after:,} to {source.last_slot:,}"
                f"{f' ({source.gap})' if source.gap else ''}."
            )
        through = None if bad is None else Slot(bad)
        with bytes_progress("replaying") as progress:
            store = stack.enter_context(source.temporary_state(progress))
            journal, span = stack.enter_context(journaled_replay(source, store, machine, progress, through=through))
        last = span.verified_through if through is None else through
        if max(first, last) > span.verified_through:
            raise Refused(
                f"no digest verifies the slots after {span.verified_through:,}; add --endpoints to continue with the "
                "cluster's log, or name an earlier slot."
            )
        bisection = Bisection(machine, store, journal)
        checked = bisection.check_end(names, last)
        failing = [name for name, violations in checked.items() if violations]
        found = None
        if failing:
            found = _fields(bisection.find(failing, first, last), StoredValues(machine, is_exact=True))
    if json:
        print_json(attrs.asdict(span) | {"good": first, "bad": last, "checked": list(checked), "found": found})
    else:
        print_line(f"searched     slots {first + 1:,} to {last:,}")
        _print(found, list(checked), last)
    if found is not None:
        return ExitCode.BUG
    if bad is not None:
        return ExitCode.OK
    warn_of_missing_end(span)
    return ExitCode.REFUSED if span.gap or span.verified_through < span.last_slot else ExitCode.OK


def _fields(culprit: Culprit, values: StoredValues) -> dict[str, Any]:
    step = culprit.step
    rows = [
        {"name": values.name(key), "table": table, "key": values.key(key), **change_fields(step, number, values)}
        for number, (key, _, _) in enumerate(step.changes)
        if (table := values.table_of(key)) is not None
    ]
    verdict = {"invariant": culprit.invariant, "violations": culprit.violations, "other_invariants": culprit.others}
    return verdict | {"has_raised": culprit.has_raised} | step_fields(step, values) | {"rows": rows}


def _print(found: dict[str, Any] | None, checked: list[str], last: Slot) -> None:
    """Print the step that broke an invariant. ``found`` is None if every invariant holds after slot ``last``."""
    if found is None:
        print_line(f"HOLDS: no invariant fails after slot {last:,}; checked {', '.join(checked)}")
        print_note(("next:", "bold"), "  if the data was repaired meanwhile, name a slot before the repair with --bad")
        return
    outcome = "raises an exception" if found["has_raised"] else "fails"
    print_line(f"FOUND: {found['invariant']} holds before this {found['kind']}, and {outcome} after it")
    print_line(step_line(found))
    for row in found["rows"][:_SHOWN_MAX]:
        print_line(f"row          {row['name']}")
        print_change(row)
    for message in found["violations"][:_SHOWN_MAX]:
        print_line(f"violation    {message}")
    if max(len(found["rows"]), len(found["violations"])) > _SHOWN_MAX:
        print_note(f"rows: {len(found['rows']):,}, violations: {len(found['violations']):,}; --json lists them all.")
    if found["has_raised"]:
        print_note(f"warning: if the exception is a mistake in the invariant, this {found['kind']} is not the cause.")
    if found["other_invariants"]:
        print_note(
            f"{', '.join(found['other_invariants'])} also fail after slot {last:,}; choose one with --invariant."
        )
