"""A command cannot keep data in the body of its class, and can still read and copy the constants there."""

# ruff: noqa: RUF012

import copy
import json
import warnings
from collections import Counter, OrderedDict, defaultdict, deque
from typing import Any

import pytest

import replog
from replog.apply.deploys.versions import READ_ONLY_CLASS_DATA, READ_ONLY_FROZENDICT_VALUES
from replog.testing import Sandbox
from tests.unit.service.cluster_versions import finalize, unfinalized


def service() -> Any:
    class Mixin:
        inherited = [2, 1]

    class Helper(replog.Part):
        seen = {1}

        def __init__(self, own: Any) -> None:
            self.own = own

    class App(Mixin, replog.Service):
        notes = {"a": [1], "b": ({"c": 2},)}
        lists = defaultdict(list, a=[1])
        counts = Counter("aab")
        ordered = OrderedDict(a=1)
        recent = deque([1], maxlen=3)
        frozen = frozendict(a=[1])
        name_cache = {}
        cycle = []
        cycle.append(cycle)
        part = Helper({"a": [1]})
        other_part = Helper(7)
        rows = replog.Table[int, Any]()

        @replog.command
        def run(self, code: str) -> Any:
            self.rows[0] = None
            names = {"self": self, "App": App, "copy": copy, "json": json, "result": None}
            exec(code, names)
            return names["result"]

        @replog.command
        def either(self) -> tuple[tuple[int, ...] | list[int], frozenset[int] | set[int]]:
            return self.inherited, self.part.seen

    return App


@pytest.mark.parametrize(
    "code",
    [
        "self.notes['x'] = 1",
        "App.notes.pop('missing', None)",
        "self.notes['a'].append(2)",
        "self.notes['b'][0].update({})",
        "dict(self.notes)['a'].clear()",
        "items = self.inherited; items += []",
        "self.inherited.sort()",
        "self.part.seen.add(1)",
        "self.part.own['a'].append(self.other_part.own)",
        "self.lists['new'].append(1)",
        "self.counts['a'] += 1",
        "self.ordered.move_to_end('a')",
        "self.recent.appendleft(1)",
    ],
)
def test_every_change_fails_even_if_it_would_change_nothing(code):
    app = service()
    with pytest.raises(replog.CommandFailed, match="a command cannot change"):
        Sandbox(app()).call(app.run, code)


def test_each_part_reads_its_own_settings():
    app = service()
    assert Sandbox(app()).call(app.run, "result = [self.part.own, self.other_part.own]") == [{"a": [1]}, 7]
    assert type(app.part)([2]).own == [2]


def test_a_part_keeps_the_default_that_another_part_overrides():
    class Tagged(replog.Part):
        tags = ()

    overriding = Tagged()
    overriding.tags = ["a"]

    class App(replog.Service):
        one = overriding
        other = Tagged()

    assert (App().one.tags, App.other.tags) == (["a"], ())


def test_every_method_that_changes_a_container_is_refused():
    app = service()
    sandbox = Sandbox(app())
    for name in ("inherited", "notes", "part.seen", "lists", "counts", "ordered", "recent"):
        code = f"""
value = self.{name}
before = repr(value)
for method in set(dir(value)) - {{"__init__", "__setattr__"}}:
    for arguments in [(), (0,), (1,), ("a",), ([7],), ({{7}},), ({{1}},), ({{7: 7}},), (0, 7), ("z", 7)]:
        try:
            getattr(value, method)(*arguments)
        except Exception:
            pass
        assert repr(value) == before, method
"""
        sandbox.call(app.run, code)


@pytest.mark.parametrize(
    "code",
    [
        "result = self.notes, self.inherited, self.part.seen",
        "result = repr([self.notes, self.part.seen, self.lists, self.counts, self.ordered, self.recent, self.cycle])",
        "result = json.dumps(self.notes), self.inherited + [3], sorted(self.part.seen | {2})",
        "result = self.lists['missing'], self.counts['missing'], self.counts.most_common(1)",
        "result = copy.deepcopy(self.notes); result['a'].append(2); result['x'] = 1",
        "result = copy.copy(self.inherited); result.sort()",
        "mine = self.counts.copy(); mine.update('b'); result = dict(mine + self.counts)",
        "mine = self.lists | {}; mine['x'].append(1); result = dict(mine)",
        "mine = self.recent.copy(); mine.extend(range(5)); result = list(mine)",
        "self.name_cache['a'] = 1; result = self.name_cache",
    ],
)
def test_reading_and_copying_work_as_before_the_upgrade(code):
    before, after = service(), service()
    with warnings.catch_warnings(action="ignore", category=replog.NondeterminismWarning):  # a defaultdict grows
        expected = unfinalized(before(), READ_ONLY_CLASS_DATA - 1).call(before.run, code)
    sandbox = Sandbox(after())
    assert sandbox.call(after.run, code) == expected
    assert sandbox.call(after.either) == ([2, 1], {1})


def test_a_change_fails_only_once_the_upgrade_is_finalized():
    app = service()
    sandbox = unfinalized(app(), READ_ONLY_CLASS_DATA - 1)
    with pytest.warns(replog.NondeterminismWarning, match="inherited"):
        sandbox.call(app.run, "self.inherited.append(3)")
    finalize(sandbox, READ_ONLY_CLASS_DATA)
    assert sandbox.call(app.run, "result = self.inherited") == [2, 1, 3]
    with pytest.raises(replog.CommandFailed):
        sandbox.call(app.run, "self.inherited.append(3)")


def test_a_test_can_still_patch_a_constant(monkeypatch):
    app = service()
    sandbox = Sandbox(app())
    assert sandbox.call(app.run, "result = self.notes['a']") == [1]
    with monkeypatch.context() as patch:
        patch.setitem(app.notes, "a", [5])
        assert sandbox.call(app.run, "result = self.notes['a']") == [5]
    assert Sandbox(app()).call(app.run, "result = self.notes['a']") == [1]


def test_a_list_in_a_frozendict_is_read_only_once_the_upgrade_is_finalized() -> None:
    app = service()
    sandbox = unfinalized(app(), READ_ONLY_FROZENDICT_VALUES - 1)
    sandbox.call(app.run, "self.frozen['a'].sort()")
    finalize(sandbox, READ_ONLY_FROZENDICT_VALUES)
    assert sandbox.call(app.run, "result = self.frozen") == frozendict(a=[1])
    with pytest.raises(replog.CommandFailed, match=r"App\.frozen"):
        sandbox.call(app.run, "self.frozen['a'].sort()")
