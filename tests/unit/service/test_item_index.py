"""An index from ``index_each`` agrees with a plain model: in lookups, through migrations, and in the checks."""

import itertools
import random
from ast import literal_eval
from collections import Counter
from unittest import mock

import attrs
import pytest

import replog
from replog.apply.execution.state_access import StagedState
from replog.apply.submission_format import ActivateMachine, MigrateStep
from replog.operations.data.data_reader import RowFilter
from replog.service.tables.index import Index
from replog.service.values import keys
from replog.service.versions import migration
from replog.testing import Sandbox
from tests.unit.seeds import long_except

from .billing import operator
from .cluster_versions import unfinalized
from .schema.test_value_migration_advice import report
from .test_index_repair import reindex_steps, restart_without_build, scrub

LONG = "l" * 200
TAGS = ["", "a", "ab", "abc", "b", "ba", "c"]
LONG_TAGS = [LONG + tag for tag in TAGS]


@attrs.frozen
class Issue:
    tags: list[str] | None
    rank: int | None = None
    aliases: frozenset[int | None] = frozenset()


class Issues(replog.Service):
    issues = replog.Table[int, Issue]()
    by_tag = issues.index_each(lambda issue: issue.tags)
    by_pair = issues.index_each(lambda issue: ((tag, issue.rank) for tag in issue.tags or ()))
    by_alias = issues.index_each(lambda _key, issue: issue.aliases, unique=True)

    @replog.command
    def save(self, key: int, issue: Issue | None) -> None:
        if issue is None:
            self.issues.pop(key, None)
        else:
            self.issues[key] = issue

    @replog.command
    def untag_all(self) -> list[int]:
        found = []
        for key, issue in self.by_tag.scan(prefix="a"):
            self.issues[key] = attrs.evolve(issue, tags=["abc", "c"])
            found.append(key)
        return found

    @replog.query
    def look(self, name: str, text: str, reverse: bool, limit: int) -> tuple[list[int], list[int], int]:
        index, options = getattr(self, name), literal_eval(text)
        lookup = index.find if "value" in options else index.scan
        page = index.page(limit, **options, reverse=reverse)
        paged = list(page.rows)
        while page.cursor and len(paged) < 50:
            page = index.page(limit, page.cursor, **options, reverse=reverse)
            paged += page.rows
        return [key for key, _ in lookup(**options, reverse=reverse)], [key for key, _ in paged], index.count(**options)

    @replog.command
    def look_in_command(self, name: str, text: str, reverse: bool, limit: int) -> tuple[list[int], list[int], int]:
        return self.look(name, text, reverse, limit)


def listed(model, is_wanted, *, reverse=False, by_rank=False):
    """Sort all pairs of a tag and a row, and keep the first of each row."""
    entries = [
        (tag, (-1 if issue.rank is None else issue.rank) if by_rank else 0, key)
        for key, issue in model.items()
        for tag in issue.tags or ()
        if is_wanted(tag, issue.rank)
    ]
    return list(dict.fromkeys(key for _, _, key in sorted(entries, reverse=reverse)))


def random_lookup(rng, tags):
    """Return an index, the options of a lookup, and the condition that they mean."""
    one, other = sorted(rng.choices(tags, k=2))
    return rng.choice(
        [
            ("by_tag", {"value": one}, lambda tag, _: tag == one),
            ("by_tag", {"prefix": one}, lambda tag, _: tag.startswith(one)),
            ("by_tag", {"start": one, "stop": other}, lambda tag, _: one <= tag < other),
            ("by_pair", {"value": (one, 1)}, lambda *pair: pair == (one, 1)),
            ("by_pair", {"start": (one,)}, lambda tag, _: tag >= one),
            # A None that would decide the comparison splits the range in two.
            ("by_pair", {"stop": (other, 2)}, lambda tag, rank: tag < other or (tag == other and rank in (0, 1))),
        ]
    )


def write_at_random(rng, sandbox, model, tags):
    key = rng.randrange(10)
    chosen = None if rng.random() < 0.1 else rng.choices(tags, k=rng.randrange(5))
    issue = Issue(chosen, rng.choice([None, 0, 1, 2]), frozenset(rng.sample([None, None, *range(30)], 2)))
    if rng.random() < 0.1:
        sandbox.call(Issues.save, key, None)
        model.pop(key, None)
    elif any((issue.aliases & row.aliases) - {None} for other, row in model.items() if other != key):
        with pytest.raises(replog.Duplicate):
            sandbox.call(Issues.save, key, issue)
    else:
        sandbox.call(Issues.save, key, issue)
        model[key] = issue


@pytest.mark.slow
@pytest.mark.parametrize("tags", [TAGS, LONG_TAGS], ids=["short", "long"])
@pytest.mark.parametrize("seed", long_except(range(30), range(2)))
def test_every_lookup_has_each_row_once(seed, tags):
    rng, sandbox, model = random.Random(seed), Sandbox(Issues()), {}
    for _ in range(120):
        write_at_random(rng, sandbox, model, tags)
        (name, options, is_wanted), reverse = random_lookup(rng, tags), rng.random() < 0.5
        expected = listed(model, is_wanted, reverse=reverse, by_rank=name == "by_pair")
        method = rng.choice([Issues.look, Issues.look_in_command])
        found = sandbox.call(method, name, repr(options), reverse, rng.randint(1, 3))
        assert found == (expected, expected, len(expected)), (name, options, reverse)
    sandbox.restart()  # compares every entry


def filled():
    rng, sandbox, model = random.Random(1), Sandbox(Issues()), {}
    for _ in range(50):
        write_at_random(rng, sandbox, model, TAGS)
    return sandbox, model


def test_a_command_may_change_the_items_of_the_rows_that_it_scans():
    sandbox, model = filled()
    assert sandbox.call(Issues.untag_all) == listed(model, lambda tag, _: tag.startswith("a")) != []


@pytest.mark.parametrize("reverse", [False, True])
async def test_an_operator_pages_through_each_row_once(reverse):
    sandbox, model = filled()
    reader, _ = operator(sandbox)
    wanted = RowFilter(index="by_tag", start="a", is_reverse=reverse)
    pages = [await reader.scan("issues", wanted, limit=1)]
    while pages[-1].next and len(pages) < 50:
        pages.append(await reader.scan("issues", wanted, after=pages[-1].next, limit=1))
    found = [row.key for page in pages for row in page.rows]
    assert len(pages) > 2
    assert found == listed(model, lambda tag, _: tag >= "a", reverse=reverse)


# --- what the function returns ---


def notes(items_of, *, method="index_each", **keywords):
    """Return a service whose table of texts has the index ``by_word``."""

    class Notes(replog.Service, **keywords):
        notes = replog.Table[int, str]()
        if items_of is not None:
            by_word = getattr(notes, method)(items_of)

        @replog.command
        def put(self, keys: list[int], text: str | None) -> None:
            for key in keys:
                if text is None:
                    self.notes.pop(key, None)
                else:
                    self.notes[key] = text

        @replog.query
        def having(self, word: str) -> list[int]:
            return [key for key, _ in self.by_word.find(word)]

    return Notes


def words(count):
    return " ".join(f"w{number}" for number in range(count))


@pytest.mark.parametrize(
    ("items_of", "error"),
    [
        (str, "TypeError.*by_word"),
        (str.encode, "TypeError.*by_word"),
        (lambda _: 0, "TypeError.*by_word"),
        (lambda text: [[text]], "TypeError.*by_word.*not list$"),
        (lambda _: range(5001), "ValueError.*5,000.*by_word"),
        (lambda _: itertools.count(), "ValueError.*5,000.*by_word"),
    ],
)
def test_a_write_fails_unless_the_function_returns_a_limited_number_of_keys(items_of, error):
    sandbox = Sandbox((cls := notes(items_of))())
    with pytest.raises(replog.CommandFailed, match=error):
        sandbox.call(cls.put, [1], "bug")
    assert not sandbox.rows(b"")


@pytest.mark.parametrize("value_of", [str.split, set, lambda text: (1, [text]), lambda text: (one for one in text)])
@pytest.mark.parametrize("cluster_version", [16, 18])
def test_the_error_of_index_for_a_collection_names_index_each_except_in_old_slots(value_of, cluster_version):
    sandbox = unfinalized((cls := notes(value_of, method="index"))(), cluster_version)
    with pytest.raises(replog.CommandFailed) as caught:
        sandbox.call(cls.put, [1], "bug")
    assert ("index_each" in str(caught.value)) == (cluster_version == 18)


@pytest.mark.parametrize("is_preparing", [False, True])
def test_a_write_stores_only_the_entries_that_change(is_preparing):
    old = notes(None if is_preparing else str.split)
    sandbox = Sandbox(old())
    sandbox.call(old.put, [1], "a b c")
    if is_preparing:
        sandbox.restart(notes(str.split, version=2, previous=old)())
        sandbox._apply(ActivateMachine(2, 1))
    with (
        mock.patch.object(StagedState, "put", autospec=True, side_effect=StagedState.put) as put,
        mock.patch.object(StagedState, "delete", autospec=True, side_effect=StagedState.delete) as delete,
    ):
        sandbox.call(old.put, [1], "b c c d")
    written = [call.args[1] for call in put.call_args_list + delete.call_args_list if b"#" in call.args[1]]
    assert sorted(written) == [b"notes#by_word/" + keys.encode(word) + keys.encode(1) for word in "ad"]


# --- migrations and checks ---


def without_rare(text):
    return set(text.split()) - {"rare"}


def first_word(text):
    return text.split()[0]


CHANGES = {
    "added": (None, str.split),
    "kept": (str.split, lambda text: set(text.split())),
    "drops an item": (str.split, without_rare),
    "gains an item": (without_rare, str.split),
    "has other items": (str.split, lambda text: text.upper().split()),
    "was single": (first_word, str.split),
    "becomes single": (str.split, first_word),
}


def with_function(function, **keywords):
    return notes(function, method="index" if function is first_word else "index_each", **keywords)


def items(function, text):
    return {function(text)} if function is first_word else set(function(text))


def random_text(rng, rare_share):
    common = rng.sample(words(30).split(), rng.choice([1, 3, 20]))
    return " ".join(common + ["rare"] * (rng.random() < rare_share))


def assert_entries(sandbox, function, model):
    pairs = ((item, key) for key, text in model.items() for item in items(function, text))
    expected = {b"notes#by_word/" + keys.encode(item) + keys.encode(key) for item, key in pairs}
    assert {key for key in sandbox.rows(b"") if not key.startswith(b"notes/")} == expected


@pytest.mark.slow
@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("seed", long_except(range(20), range(2)))
def test_lookups_are_right_at_every_step_of_a_migration_beside_writes(monkeypatch, seed, change):
    monkeypatch.setattr(migration, "STEP_KEYS_MAX", 9)
    before, after = CHANGES[change]
    rng, old = random.Random(seed), with_function(before)
    new = with_function(after, version=2, previous=old)
    sandbox, model = Sandbox(old()), {key: random_text(rng, seed % 2 / 4) for key in range(12)}
    for key, text in model.items():
        sandbox.call(old.put, [key], text)
    sandbox.restart(new())
    sandbox._apply(ActivateMachine(2, 1))
    while progress := (versions := sandbox._applier.versions).migration:
        assert not progress.error
        key, text = rng.randrange(15), None if rng.random() < 0.2 else random_text(rng, 0.1)
        sandbox.call(old.put, [key], text)
        model = {key: text for key, text in sorted((model | {key: text}).items()) if text is not None}
        if function := before if versions.is_preparing else after:
            for word in ("rare", "w1", "W1"):
                assert sandbox.call(old.having, word) == [key for key in model if word in items(function, model[key])]
        sandbox._apply(MigrateStep(2, progress.steps))
    assert_entries(sandbox, after, model)


def test_an_item_that_the_new_version_drops_may_be_written_at_any_step_of_the_preparation():
    old = notes(str.split)
    new = notes(without_rare, version=2, previous=old)
    for step in range(2):
        sandbox = Sandbox(old())
        sandbox.call(old.put, [1], "a")
        sandbox.restart(new())
        sandbox._apply(ActivateMachine(2, 1))
        while progress := sandbox._applier.versions.migration:
            if progress.steps == step + 1:
                sandbox.call(old.put, [2], "b rare")
            sandbox._apply(MigrateStep(2, progress.steps))
        assert_entries(sandbox, without_rare, {1: "a", 2: "b"})


def test_a_unique_index_is_not_activated_over_rows_that_share_an_item():
    old = notes(None)

    class New(old, version=2):
        by_word = old.notes.index_each(str.split, unique=True, since=2)

    sandbox = Sandbox(old())
    sandbox.call(old.put, [1], "a b")
    sandbox.call(old.put, [2], "b c")
    with pytest.raises(replog.CommandFailed, match="by_word has the same value"):
        sandbox.upgrade(New())
    sandbox._apply(ActivateMachine(2, 1))  # as if the second row had been written after the trial
    while not (progress := sandbox._applier.versions.migration).error:
        sandbox._apply(MigrateStep(2, progress.steps))
    assert "by_word has the same value" in progress.error


def test_the_schema_check_tells_index_each_from_index():
    changes = report(notes(tuple, method="index"), notes(tuple)).changes
    assert [(one.verdict, one.subject) for one in changes] == [("safe", "index by_word")]


def counted(function, calls):
    def items_of(text):
        calls[text.partition(" ")[0]] += 1
        return function(text)

    return items_of


def with_large_rows(cls, rows=3, count=40):
    sandbox, model = Sandbox(cls()), {key: f"row{key} rare {words(count)}" for key in range(rows)}
    for key, text in model.items():
        sandbox.call(cls.put, [key], text)
    return sandbox, model


@pytest.mark.parametrize("change", ["kept", "drops an item", "gains an item", "has other items"])
def test_the_background_check_and_a_rebuild_compute_each_row_twice(monkeypatch, change):
    monkeypatch.setattr(Index, "_fingerprint", None)
    (before, after), calls = CHANGES[change], Counter()
    sandbox, model = with_large_rows(notes(before))
    restart_without_build(sandbox, notes(counted(after, calls))())
    assert (scrub(sandbox) is None) == (change == "kept")
    calls.clear()
    list(reindex_steps(sandbox))
    assert_entries(sandbox, after, model)
    assert list(calls.values()) == [2] * 3
    assert scrub(sandbox) is None
    assert list(calls.values()) == [4] * 3


def test_a_preparation_computes_each_row_of_a_kept_index_twice():
    old, calls = notes(str.split), Counter()
    sandbox, _ = with_large_rows(old)
    sandbox.restart(notes(counted(str.split, calls), version=2, previous=old)())
    sandbox._apply(ActivateMachine(2, 1))
    while progress := sandbox._applier.versions.migration:
        sandbox._apply(MigrateStep(2, progress.steps))
    assert list(calls.values()) == [2] * 3


@pytest.mark.parametrize("next_pass", ["check", "reindex"])
def test_a_pass_does_not_trust_the_rows_of_an_unfinished_one(monkeypatch, next_pass):
    sandbox, _ = with_large_rows(cls := notes(str.split), rows=1, count=200)
    for _ in range(2):
        sandbox._applier.upkeep.scrub_indexes()
    sandbox._store.write({b"notes/" + keys.encode(0): None})
    if next_pass == "check":
        sandbox._applier.upkeep.restart_index_check()
        assert "does not match notes[0]" in scrub(sandbox)
    else:
        list(reindex_steps(sandbox))
        assert sandbox.call(cls.having, "w1") == list(sandbox.rows(b"")) == []


def test_a_step_ends_after_a_limited_number_of_items(monkeypatch):
    monkeypatch.setattr(migration, "STEP_ITEMS_MAX", 80)
    old = notes(None)
    sandbox, model = with_large_rows(old, rows=6)
    sandbox.restart(notes(str.split, version=2, previous=old)())
    sandbox._apply(ActivateMachine(2, 1))
    counts = [0]
    while progress := sandbox._applier.versions.migration:
        sandbox._apply(MigrateStep(2, progress.steps))
        counts.append(len(sandbox.rows(b"notes#")))
    assert max(after - before for before, after in itertools.pairwise(counts)) == 2 * 42
    assert_entries(sandbox, str.split, model)
