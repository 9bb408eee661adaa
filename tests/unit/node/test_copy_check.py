"""P9: a node asks at its own address whether it is a copy, and the mark that it then leaves in its directory."""

from itertools import pairwise
from unittest.mock import Mock

import pytest
import trio

import replog
from replog.embedding import copy_check
from replog.errors import Refused
from replog.node.disk_guards.copy_decision import Occupant
from replog.storage.datadir import copy_mark
from replog.storage.datadir.copy_mark import COPY_MARK_FILE, mark_as_copy
from replog.storage.datadir.inspection import is_sound
from replog.storage.datadir.layout import open_directory, refuse_unstartable
from replog.storage.datadir.other_files import other_files

ITSELF = Occupant(b"own")
OTHER = Occupant(b"other")
OUTDATED = Occupant(b"other", is_abstaining=True)
DAY_S = 86_400


@pytest.fixture
def node(tmp_path):
    made = Mock(node=2, process=ITSELF.process)
    made.config.data_dir = tmp_path
    made.driver.peer_handler.address_book = Mock(addresses={2: "logged:1"}, own_address="logged:1")
    return made


def answer(monkeypatch, *occupants):
    """Let the node's address give these answers, and then none. Return the times of the questions."""
    times_s = []
    left = iter(occupants)

    async def occupant_at(address, *_others, timeout_s):
        assert address == "logged:1"
        times_s.append(trio.current_time())
        return next(left, None)

    monkeypatch.setattr(copy_check, "occupant_at", occupant_at)
    return times_s


async def test_a_node_that_has_met_itself_never_asks_again(node, autojump_clock, monkeypatch):
    times_s = answer(monkeypatch, None, ITSELF, OTHER, OTHER)
    await copy_check.stop_if_copy(node)
    assert len(times_s) == 2
    node.fail.assert_not_called()


async def test_a_node_that_cannot_reach_its_address_asks_ever_more_rarely_and_silently(
    node, autojump_clock, monkeypatch
):
    times_s = answer(monkeypatch)
    with trio.move_on_after(DAY_S):
        await copy_check.stop_if_copy(node)
    pauses_s = [later - earlier for earlier, later in pairwise(times_s)]
    assert pauses_s[:6] == [5, 10, 20, 40, 60, 60]
    assert not node.log.mock_calls


async def test_the_second_answer_of_the_original_comes_5_s_after_the_first_and_marks_the_copy(
    node, autojump_clock, monkeypatch
):
    times_s = answer(monkeypatch, None, None, None, OTHER, OTHER)
    await copy_check.stop_if_copy(node)
    assert times_s[-1] - times_s[-2] == 5
    (error,) = node.fail.call_args.args
    assert isinstance(error, Refused)
    assert "n2 was already running at logged:1" in (node.config.data_dir / COPY_MARK_FILE).read_text()


@pytest.mark.parametrize("answers", [(OTHER, OUTDATED, OUTDATED), (OTHER, None, OTHER), (OTHER, Occupant(b"third"))])
async def test_a_process_that_abstains_or_ends_does_not_stop_the_node(node, autojump_clock, monkeypatch, answers):
    answer(monkeypatch, *answers)
    with trio.move_on_after(DAY_S):
        await copy_check.stop_if_copy(node)
    node.fail.assert_not_called()


async def test_only_a_node_that_seems_to_have_moved_asks_before_it_listens(node, autojump_clock, monkeypatch):
    times_s = answer(monkeypatch, None, OUTDATED, OTHER)
    await copy_check.refuse_if_original_runs(node)
    assert not times_s
    node.driver.peer_handler.address_book.own_address = "configured:1"
    await copy_check.refuse_if_original_runs(node)
    await copy_check.refuse_if_original_runs(node)
    with pytest.raises(Refused):
        await copy_check.refuse_if_original_runs(node)
    assert (node.config.data_dir / COPY_MARK_FILE).exists()


async def test_a_copy_with_an_address_of_its_own_keeps_asking_at_the_logged_one(node, autojump_clock, monkeypatch):
    answer(monkeypatch, None, OTHER, OTHER)
    node.driver.peer_handler.address_book.own_address = "configured:1"
    await copy_check.stop_if_copy(node)
    node.fail.assert_called_once()


async def test_a_removed_node_has_no_address_to_ask(node, autojump_clock, monkeypatch):
    times_s = answer(monkeypatch, OTHER)
    node.driver.peer_handler.address_book.addresses = {}
    await copy_check.refuse_if_original_runs(node)
    assert not times_s


def test_a_marked_directory_gives_the_evidence_and_the_way_back_at_every_start(tmp_path):
    replog.format_directory(tmp_path, node="n1", members={"n1": "127.0.0.1:1"}, cluster="a")
    first = mark_as_copy(tmp_path, "n1 was running elsewhere")
    assert "n1 was running elsewhere" in str(first)
    assert f"delete {tmp_path / COPY_MARK_FILE}" in str(first)
    for start in (open_directory, open_directory, refuse_unstartable):
        with pytest.raises(Refused) as later:
            start(tmp_path)
        assert str(later.value) == str(first)
    assert not is_sound(tmp_path)
    assert not other_files(tmp_path, ["members"]).suspect
    (tmp_path / COPY_MARK_FILE).unlink()
    open_directory(tmp_path).close()
    assert is_sound(tmp_path)


def test_a_copy_on_a_full_disk_still_stops_and_says_that_it_is_not_marked(tmp_path, monkeypatch):
    monkeypatch.setattr(copy_mark, "write_durably", Mock(side_effect=OSError(28, "No space left on device")))
    assert "could not be marked" in str(mark_as_copy(tmp_path, "n1 was running elsewhere"))
