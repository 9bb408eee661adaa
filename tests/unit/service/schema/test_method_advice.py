"""What ``replog schema check`` says of the methods of a recipe, and of methods that use a migrated row class."""

from dataclasses import dataclass

import pytest

import replog
from replog.recipes import KV, Queue

from .test_value_migration_advice import report


def changes_of_methods(old, new):
    changes = report(old, new).changes
    return {change.subject: change for change in changes if change.subject.startswith(("command ", "query "))}


def test_a_changed_method_of_a_recipe_gets_a_warning_and_no_edit():
    class Old(replog.Service):
        jobs = Queue[str, int]()

    class New(replog.Service, version=2, previous=Old):
        jobs = Queue[str, bytes]()

    changes = changes_of_methods(Old, New)
    change = changes["command jobs.complete"]
    assert (change.verdict, change.advice) == ("warning", "Version 2 refuses older clients.")
    assert "command jobs.push" not in changes
    assert report(Old, New).edits == []


def test_the_methods_of_a_recipe_with_migrated_values_share_one_warning():
    class Old(replog.Service):
        kv = KV[int]()

    class New(replog.Service, version=2, previous=Old):
        kv = KV[str]()
        kv.migrate(to=2, old=int, up=str)

    assert changes_of_methods(Old, New) == {}
    (change,) = (change for change in report(Old, New).changes if change.subject == "part kv")
    assert change.verdict == "warning"


def note_class(text_type):
    @dataclass(frozen=True)
    class Note:
        text: text_type

    return Note


OldNote = note_class(str)
NewNote = note_class(bytes)


@dataclass(frozen=True)
class Receipt:
    """Has the fields of the new row, so the two results look alike to a client."""

    text: bytes


def notebook(row, result):
    class Notebook(replog.Service):
        notes = KV[row]()

        @replog.query
        def last(self) -> result: ...

    return Notebook


def proposes_older_form(old, new):
    return any("def last_v1(" in edit.code for edit in report(old, new).edits)


def test_a_result_that_the_migration_would_convert_by_mistake_needs_an_older_form():
    old = notebook(OldNote, Receipt)
    new = notebook(NewNote, NewNote)
    change = changes_of_methods(old, new)["query last"]
    assert (change.verdict, change.difference) == ("missing", "uses Note, which the migration would convert")
    assert proposes_older_form(old, new)


@pytest.mark.parametrize("is_in_union", [False, True])
def test_a_result_of_the_row_class_needs_an_older_form_only_in_a_union(is_in_union):
    old = notebook(OldNote, OldNote | int if is_in_union else OldNote)
    new = notebook(NewNote, NewNote | int if is_in_union else NewNote)
    assert proposes_older_form(old, new) == is_in_union


def test_a_method_that_the_previous_class_has_lost_must_be_restored_there():
    class Deployed(replog.Service):
        @replog.query
        def size(self) -> int: ...

    class Edited(replog.Service):
        pass

    class New(Deployed, version=2, previous=Edited):
        pass

    change = changes_of_methods(Deployed, New)["query size"]
    assert change.verdict == "missing"
    assert "Edited runs until the new version is active" in change.advice
