"""Reports the changes to fields that need one line each, and no new version."""

from replog.service.schema.description import form_for, serves
from replog.service.schema.facts import differences, outermost
from replog.service.schema.field_advice import declarations
from replog.service.schema.table_check import TableProblem

from .comparison import Comparison, SchemaChange


def undeclared_field_changes(comparison: Comparison, problems: list[TableProblem]) -> list[SchemaChange]:
    """Return the fields that lack their declaration. If any row needs a migration, that converts them all instead."""
    of_rows = [one for one in problems if one.path.startswith("row")]
    if not all(one.declaration and not one.cause for one in of_rows):
        return []
    found = [(f"table {one.table}", f"{one.path} {one.problem}", one.declaration) for one in of_rows]
    for name, old in comparison.old.methods.items():
        new = form_for(comparison.now.methods, name, comparison.active)
        if new is not None and not serves(new, old):
            lines = declarations(old, new)
            changes = outermost(list(differences(old, new)))
            if all(path in lines for path, _ in changes):
                found += [(f"{old['kind'].text} {name}", f"{path} {problem}", lines[path]) for path, problem in changes]
    first_by_advice = {advice: (subject, difference) for subject, difference, advice in reversed(found)}
    return [SchemaChange("missing", *place, advice) for advice, place in reversed(first_by_advice.items())]
