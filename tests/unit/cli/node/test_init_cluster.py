"""``replog init DIR DIR DIR`` formats a whole cluster on one host, or nothing."""

import json
import shutil
from pathlib import Path

import pytest

from replog.cli.kit.options import DEV_ENDPOINTS
from replog.config import config_from_environment
from replog.storage.datadir import layout


@pytest.fixture(autouse=True)
def _in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def files():
    return {path: path.is_file() and path.read_bytes() for path in Path().rglob("*")}


def test_the_directories_become_one_cluster_on_the_default_endpoints(replog):
    document = json.loads(replog("init", "c", "a", "b/data", "--json").out)
    named = [(one["directory"], one["node"]) for one in document["nodes"]]
    assert named == [("c", "n1"), ("a", "n2"), ("b/data", "n3")]
    for number, name in enumerate(("c", "a", "b/data"), 1):
        identity = layout.read_identity(Path(name))
        assert (identity.node, identity.cluster.hex()) == (number, document["cluster_id"])
        assert tuple(config_from_environment({"data_dir": name}).members.values()) == DEV_ENDPOINTS


def test_members_are_matched_in_the_order_of_their_numbers(replog):
    done = replog("init", "a", "b", "--member", "n10=h:1", "--member", "n2=h:2", "--cluster", "ab" * 16)
    assert "a as n2 at h:2" in done.out
    identities = [layout.read_identity(Path(name)) for name in "ab"]
    assert [(one.node, one.cluster.hex()) for one in identities] == [(2, "ab" * 16), (10, "ab" * 16)]


@pytest.mark.parametrize(
    "words",
    [
        "a",
        "a --member n1=h:1",
        "a b --node n1",
        "a b --node n1 --member n1=h:1 --member n2=h:2",
        "a b --member n1=h:1",
        "a b --member n1=h:1 --member n2=h:2 --member n3=h:3",
        "a b a",
        "a b/../a",
        "a a/b",
        "a/b a",
        "empty link",
        "link/inner empty",
        "a b used",
        "a b used/notes",
        "a b used/notes/inner",
    ],
)
def test_a_refusal_changes_nothing(replog, words):
    for name in ("empty", "used"):
        Path(name).mkdir()
    Path("link").symlink_to("empty")
    Path("used/notes").write_text("mine")
    before = files()
    assert replog("init", *words.split()).code in (2, 4)
    assert files() == before


@pytest.mark.parametrize("lost", [1, 2, 3])
def test_repeating_it_after_a_loss_advises_a_replacement(replog, lost):
    assert replog("init", "n1", "n2", "n3").code == 0
    shutil.rmtree(f"n{lost}")
    before = files()
    again = replog("init", "n1", "n2", "n3")
    assert again.code != 0
    assert f"--address 127.0.0.1:710{lost} --replace n{lost}" in again.err
    assert f"--endpoints {','.join(one for one in DEV_ENDPOINTS if one[-1] != str(lost))}`" in again.err
    assert "never ran" in again.err
    assert files() == before


def test_another_order_of_the_directories_gets_no_advice_to_replace_a_healthy_node(replog):
    assert replog("init", "a", "b", "c").code == 0
    shutil.rmtree("c")
    assert "--address HOST:PORT --replace NODE" in replog("init", "c", "b", "a").err


@pytest.mark.parametrize("damage", [b"", b"\xff garbage"])
def test_a_damaged_identity_still_gets_the_advice(replog, damage):
    assert replog("init", "a", "b").code == 0
    Path("a", layout.IDENTITY_FILE).write_bytes(damage)
    assert "never ran" in replog("init", "a", "b").err


def test_a_mount_point_counts_as_empty(replog):
    Path("b/lost+found").mkdir(parents=True)
    assert replog("init", "a", "b").code == 0


@pytest.mark.parametrize("error", [OSError(28, "full"), KeyboardInterrupt()])
def test_it_can_be_repeated_after_it_failed_halfway(replog, monkeypatch, error):
    write = layout.write_members_file

    def fail_at_the_last(path, addresses):
        if path.name == "c":
            raise error
        write(path, addresses)

    with monkeypatch.context() as patch:
        patch.setattr(layout, "write_members_file", fail_at_the_last)
        assert replog("init", "a", "b", "c").code != 0
    assert replog("init", "a", "b", "c").code == 0


def test_a_failure_keeps_a_directory_whose_node_has_started_meanwhile(replog, monkeypatch):
    def start_a_and_fail_at_b(path, addresses):
        if path.name == "b":
            Path("a/state").mkdir()
            raise OSError(28, "full")

    monkeypatch.setattr(layout, "write_members_file", start_a_and_fail_at_b)
    assert replog("init", "a", "b").code != 0
    assert layout.read_identity(Path("a")).node == 1
