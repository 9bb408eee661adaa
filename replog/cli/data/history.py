"""``replog history``: replay the log, and print each command that wrote one row."""

from contextlib import ExitStack

import attrs

from replog.apply.deploys.versions import read_versions
from replog.cli.inputs.machine_loader import load_machine
from replog.cli.kit.exit_codes import ExitCode
from replog.cli.kit.options import AsJson
from replog.cli.kit.printing import json_text, print_json, print_line, print_note
from replog.cli.kit.signals import cleaning_up_on_termination
from replog.cli.views.progress import bytes_progress
from replog.cli.views.replay_view import (
    FirstBackup,
    LogEndpoints,
    ReplayedArchive,
    ReplayedMachine,
    beginning_text,
    change_fields,
    opened_source,
    print_change,
    step_fields,
    step_line,
    warn_of_missing_end,
)
lazy from replog.operations.backup.write_journal import journaled_replay
lazy from replog.service.tools.replay.stored_values import StoredValues


@cleaning_up_on_termination()
def history(
    table: str,
    key: str | None = None,
    /,
    *,
    state_machine: ReplayedMachine,
    backup: FirstBackup = None,
    archive: ReplayedArchive = None,
    endpoints: LogEndpoints = (),
    json: AsJson = False,
) -> int:
    """Print each call, timer, migration step and repair that wrote a row, with the row before and after.

    The command replays the log on this host, in the temporary directory (TMPDIR). It prints the writes that the log
    records, and exits with code 4 if a gap ends the history early.

    Example: `replog history invoices 1042 --state-machine app:Billing --backup latest.backup --archive wal`

    Args:
        table: The table's name. For a plain state machine, the start of the key, as text or as 0x and hex digits.
        key: The row's key, as JSON; a string needs no quotes. For a plain state machine, the rest of the key, if any.
    """
    machine = load_machine(state_machine)
    values = StoredValues(machine, is_exact=True)
    stored_key = values.stored_key(table, key)
    with (
        opened_source(backup, archive, endpoints) as source,
        ExitStack() as stack,
    ):
        with bytes_progress("replaying") as progress:
            store = stack.enter_context(source.temporary_state(progress))
            stored = store.get(stored_key)
            first = values.row(stored_key, stored, read_versions(store).machine)
            journal, span = stack.enter_context(journaled_replay(source, store, machine, progress, key=stored_key))
        count = journal.count_through(span.verified_through)
        steps = map(journal.__getitem__, range(count))
        writes = (step_fields(step, values) | change_fields(step, 0, values) for step in steps)
        if json:
            row = {"table": values.table_of(stored_key), "key": values.key(stored_key)}
            start = {"first": first, "existed": stored is not None}
            print_json(row | attrs.asdict(span) | start | {"writes": list(writes)})
        else:
            print_line(f"row          {values.name(stored_key)}")
            print_line(f"begins at    {beginning_text(span)}: {'no row' if stored is None else json_text(first)}")
            for fields in writes:
                print_line(step_line(fields))
                print_change(fields)
            print_line(f"ends at      slot {span.verified_through:,}; writes: {count:,}")
        warn_of_missing_end(span)
        if count < len(journal):
            print_note("warning: the replay writes the row in the slots that are left out.")
    return ExitCode.REFUSED if span.gap or count < len(journal) else ExitCode.OK
