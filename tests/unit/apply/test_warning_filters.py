"""No warning raises in a command or in a fingerprint, and the host program keeps its warning filters."""

import threading
import warnings
from collections.abc import Callable, Iterator

import pytest

from replog.apply.execution import fixed_stack
from replog.state_machine import Command, State

from .harness import Run


@pytest.fixture(autouse=True)
def _error_filters() -> Iterator[None]:
    """Set the filters of the process, which commands see, even where ``catch_warnings`` uses a context variable."""
    original = warnings.filters
    warnings.filters = [
        ("error", None, UserWarning, None, 0),
        ("ignore", None, BytesWarning, None, 0),
        ("error", None, Warning, None, 0),
        ("ignore", None, Warning, None, 0),
    ]
    yield
    warnings.filters = original


def in_new_thread(act: Callable[[], object]) -> None:
    thread = threading.Thread(target=act)
    thread.start()
    thread.join()


def during_a_command(act: Callable[[], object]) -> None:
    """Let another thread of the host act while a command runs."""
    assert Run(lambda _state, _command: in_new_thread(act) or b"done")(b"a") == [b"done"]


def add_filter(rule: tuple[object, ...]) -> None:
    warnings.filters.insert(0, rule)


def test_one_replica_does_not_restore_the_filters_during_the_command_of_another(monkeypatch) -> None:
    """The second replica begins its slot during the first one's command, and warns after the first has finished."""
    has_second_begun, has_first_finished = threading.Event(), threading.Event()
    replies = []

    def apply_first(state: State, command: Command) -> bytes:
        monkeypatch.setattr(fixed_stack, "in_place", announcing)
        second_thread.start()
        has_second_begun.wait()
        return b"first"

    def announcing(work, in_place=fixed_stack.in_place):
        has_second_begun.set()
        has_first_finished.wait()
        return in_place(work)

    def apply_second(state: State, command: Command) -> bytes:
        warnings.warn("deprecated", DeprecationWarning, stacklevel=1)
        return b"second"

    first, second = Run(apply_first), Run(apply_second)
    for run in (first, second):
        run.open()
    second_thread = threading.Thread(target=lambda: replies.extend(second(b"b")))
    try:
        assert first(b"a") == [b"first"]
    finally:
        has_first_finished.set()
    second_thread.join()
    assert replies == [b"second"]


def test_the_error_filters_return_to_their_places_among_those_that_were_added() -> None:
    before = warnings.filters[:]
    first = ("ignore", None, ImportWarning, None, 0)
    last = ("always", None, Warning, None, 0)

    def add_both() -> None:
        add_filter(first)
        warnings.filters.append(last)

    during_a_command(add_both)
    assert warnings.filters == [first, *before, last]


def test_an_error_filter_that_replaces_another_between_two_commands_is_disabled_too() -> None:
    def apply(state: State, command: Command) -> bytes:
        warnings.warn("deprecated", DeprecationWarning, stacklevel=1)
        return b"done"

    run = Run(apply)
    assert run(b"a") == [b"done"]
    warnings.filters[0] = ("error", None, DeprecationWarning, None, 0)
    assert run(b"b") == [b"done"]


def test_filters_that_were_reset_during_a_command_stay_away() -> None:
    during_a_command(warnings.filters.clear)
    assert warnings.filters == []


def test_an_error_filter_that_is_added_again_does_not_pile_up() -> None:
    before = warnings.filters[:]
    during_a_command(lambda: add_filter(before[0]))
    assert warnings.filters == before


def test_the_filters_are_restored_in_a_list_that_another_thread_has_saved() -> None:
    """``catch_warnings`` replaces the list with a copy, and later puts the saved one back."""
    saved = warnings.filters
    before = saved[:]
    during_a_command(lambda: setattr(warnings, "filters", saved[:]))
    assert saved == before
