"""The advice of ``replog schema check`` for a part whose values are migrated."""

import decimal

import pytest

import replog
from replog.recipes import KV
from replog.service.schema.description import schema_at
from replog.service.tools.schema_report.report import compare
from replog.service.tools.schema_report.schema_file import Deployed


def report(old, new):
    return compare(
        new._replog_layout, Deployed(service=old.__name__, version=1, schema=schema_at(old._replog_layout, 1))
    )


def test_a_guessed_down_comes_with_its_import():
    class Old(replog.Service):
        kv = KV[decimal.Decimal]()

    class New(replog.Service, version=2, previous=Old):
        kv = KV[str]()
        kv.migrate(to=2, old=decimal.Decimal, up=str)

    assert "from decimal import Decimal" in [edit.code for edit in report(Old, New).edits]


@pytest.mark.parametrize("has_own_migration", [False, True])
def test_only_the_values_of_a_part_are_converted_for_an_old_watch(has_own_migration):
    class Before(KV[int]):
        hits = replog.Table[str, int]()

    class After(KV[int]):
        hits = replog.Table[str, int]()
        if has_own_migration:
            hits.migrate(to=2, old=int, up=abs, down=abs)

    class Old(replog.Service):
        kv = Before()

    class New(replog.Service, version=2):
        kv = After()
        kv.migrate(to=2, old=int, up=abs, down=abs)

    assert ("watches a migrated table" in " ".join(report(Old, New).steps)) == has_own_migration
