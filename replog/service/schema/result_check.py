"""Finds the results of jobs that new code would misread.

A queue keeps a worker's result while the job's ``on_done`` has failed. No migration converts that result, so its type
must stay the same until the job is requeued or discarded.
"""

from collections.abc import Collection, Mapping

from replog.service.class_members import Layout
from replog.service.tables.stored_form import StoredTable
from replog.service.tables.table import Table

from .checked_state import CheckedState
from .facts import Facts, differences, facts_under


def misread_results(
    view: CheckedState,
    layout: Layout,
    before: Mapping[str, Facts],
    after: Mapping[str, Facts],
    migrated: Collection[type] = (),
) -> dict[str, str]:
    """Return a message for each queue of ``layout`` that keeps a result whose type differs in the methods ``after``.

    Args:
        migrated: The classes that an ``up`` returns. Their fields may have other values, even if their types have not.
    """
    found = {}
    for part in layout.parts:
        table = getattr(part, part._replog_result_table, None)
        path = part._replog_path
        old, new = (facts_under(methods.get(f"{path}complete", {}), "arguments.result") for methods in (before, after))
        if not (isinstance(table, Table) and old and new):
            continue
        shapes = layout.methods[f"{path}complete"].parameters["result"].walk()
        has_other_type = any(differences(old, new))
        if has_other_type or any(cls in migrated for shape in shapes for cls in shape.classes):
            results = StoredTable(table)
            for stored_key, _ in view.scan(results.prefix):
                found[path[:-1]] = (
                    f"job {results.key_of(stored_key)} of {path[:-1]} keeps a result for its failed on_done, and the "
                    f"new code has another result type; first {path}requeue each such job, or read {path}result_of and "
                    f"{path}discard it. If down= does not restore the result, roll back to the old code for that"
                )
                break
    return found
