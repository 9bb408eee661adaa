"""Reports the changes to the handlers of queues, and to the results that they get."""

from replog.service.handlers import handlers_at
from replog.service.schema.description import HANDLER, handled_table, serves
from replog.service.schema.facts import REMOVED, Fact

from .comparison import Comparison, summary
from .table_changes import previous_differs

_WORKERS_FIRST = " From then on, a worker that cannot send the result gets no job, so upgrade the workers before."


def report_handlers(comparison: Comparison) -> None:
    """Report each handler that differs from the deployed one. A new queue may have any."""
    for table, old in comparison.old.tables.items():
        now = comparison.now.tables.get(table)
        new = comparison.new.tables.get(table)
        if now is None or new is None or table.startswith(comparison.reported_parts):
            continue
        for path in sorted({path for path in (*old, *now, *new) if path.startswith(HANDLER)}):
            _report_handler(comparison, table, path.removeprefix(HANDLER), old.get(path), now.get(path), new.get(path))


def _report_handler(
    comparison: Comparison, table: str, event: str, old: Fact | None, now: Fact | None, new: Fact | None
) -> None:
    """Report one handler, from its facts as deployed, in the new code at the deployed version, and at the newest."""
    layout = comparison.layout
    target = comparison.target
    part = table.rpartition(".")[0]
    subject = f"handler {part}.{event}"
    running = layout.at(comparison.active)
    workers = _WORKERS_FIRST if new is not None and "result" in new.text else ""
    if not (difference := _difference(comparison, part, old, now, is_newest=False)):
        if difference := _difference(comparison, part, old, new, is_newest=True):
            advice = f"It takes effect in version {layout.version}.{workers}"
            comparison.report("warning" if workers else "safe", subject, difference, advice)
    elif running is not layout:
        comparison.report("missing", subject, difference, previous_differs(running.cls))
    elif old is not None or "previous" in comparison.keywords:
        comparison.require_previous()
        advice = f"The old class must end the jobs until version {target} is active."
        comparison.report("missing", subject, difference, advice)
    else:
        advice = f"It changes how a job ends, so it needs a new version of the service.{workers}"
        comparison.report("missing", subject, difference, advice)
        comparison.require_version()
        for one in handlers_at(layout, comparison.active):
            if (handled_table(one), one.event) == (table, event):
                code = f"@{one.part_attribute}.{event}(since={target})\ndef {one.function.__name__}(...)"
                comparison.edit_class(layout.cls if one.owner is None else type(one.owner), "add keywords", code)


def _difference(comparison: Comparison, part: str, old: Fact | None, new: Fact | None, *, is_newest: bool) -> str:
    """Return how a handler or the type of its result differs from the deployed one, or ""."""
    if old is None:
        return "" if new is None else "is new"
    if new is None:
        return REMOVED
    if old.text != new.text:
        return f"was {old.text} and is now {new.text}"
    schemas = comparison.old, comparison.new if is_newest else comparison.now
    before, after = (schema.methods.get(f"{part}.complete") for schema in schemas)
    if "result" not in old.text or before is None or after is None or serves(after, before):
        return ""
    return f"has another result: {summary(before, after)}"
