"""Words the one line that declares a renamed or removed field, or a changed default."""

from .facts import RECORD, REMOVED, WITH_DEFAULT, Fact, Facts, differences, is_dropped, outermost, signature_at


def declarations(before: Facts, after: Facts) -> dict[str, str]:
    """Return the advice for each difference that needs no migration, by its path. A rename has it under both paths."""
    advice = {}
    added = [path for path in after if path not in before and not is_dropped(after[path])]
    for path, problem in outermost(list(differences(before, after))):
        record, _, name = path.rpartition(".")
        if path not in before or not _is_field(before, after, record, name):
            continue
        cls = _code(after[record]).partition(" = ")[0]
        old = before[path]
        if is_dropped(old):
            advice[path] = f"Rows may have the dropped field. Keep it in `@replog.dropped` above {cls}, unchanged."
            if path in after and not is_dropped(after[path]):
                advice[path] += f' Give a new field another stored name, as in `replog.Stored("{name}_2")`.'
        elif problem == REMOVED and (new := _successor(before, after, path, added)):
            added.remove(new)
            line = _annotation(new, old, after[new], name)
            advice[path] = advice[new] = f"If you have renamed it, write {line} in {cls}. {_dropping(cls, name, old)}"
        elif problem == REMOVED or is_dropped(after[path]):
            advice[path] = _dropping(cls, name, old)
        elif WITH_DEFAULT in old.text and signature_at(before, path) == signature_at(after, path):
            line = _annotation(path, old, after[path], "")
            advice[path] = f"Stored rows and older clients leave the old default out. Write {line} in {cls}."
    return advice


def _code(fact: Fact) -> str:
    """Return the annotation and default of a field. A schema file leaves that out if it equals the text."""
    return (fact.code or fact.text).removeprefix("TypedDict ")


def _is_field(before: Facts, after: Facts, record: str, name: str) -> bool:
    """Return whether a path names a field of a record class, which a method's parameter does not."""
    is_record = all(record in facts and facts[record].text.startswith(RECORD) for facts in (before, after))
    return is_record and record != "arguments" and name.isidentifier()


def _successor(before: Facts, after: Facts, path: str, added: list[str]) -> str:
    """Return the first of the ``added`` fields that has the record and the type of a removed one, or ""."""
    record = path.rpartition(".")[0]
    for new in added:
        new_record, _, name = new.rpartition(".")
        is_alike = (
            new_record == record and name.isidentifier() and signature_at(after, new) == signature_at(before, path)
        )
        if is_alike and (after[new].text == before[path].text or WITH_DEFAULT in before[path].text):
            return new
    return ""


def _annotation(path: str, old: Fact, new: Fact, stored_name: str) -> str:
    """Return the annotation that gives a field its old stored name, if one is passed, and its old default."""
    hint, _, default = _code(old).partition(" = ")
    arguments = [f'"{stored_name}"'] if stored_name else []
    if old.text != new.text:
        arguments.append(f"default={default}")
    return f"`{path.rpartition('.')[2]}: Annotated[{hint}, replog.Stored({', '.join(arguments)})]`"


def _dropping(cls: str, name: str, old: Fact) -> str:
    if not old.required_by:
        return f'To discard its values, write `@replog.dropped("{name}")` above {cls}.'
    hint = _code(old)
    return (
        f"To discard its values, write `@replog.dropped({name}=...)` above {cls}, with the {hint} that older code gets."
    )
