"""``format_directory`` gives the same result as ``replog init``."""

from pathlib import Path

import pytest

import replog
from replog.paxos.ballot import NodeId
from replog.paxos.membership import Membership
from replog.storage.datadir.from_snapshot import found_cluster
from replog.storage.datadir.inspection import verify
from replog.storage.datadir.layout import open_directory, read_identity

MEMBERS = ("n1", "n2", "n3")


def test_format_directory_accepts_strings_or_typed_values(tmp_path: Path) -> None:
    """Paths and node ids may be strings or typed values, and both forms give the same cluster id and membership."""
    replog.format_directory(str(tmp_path / "one"), node="n1", members=MEMBERS, cluster="counters")
    members = [replog.NodeId(3), replog.NodeId(1), replog.NodeId(2)]
    replog.format_directory(tmp_path / "two", node=replog.NodeId(2), members=members, cluster="counters")
    one, two = (read_identity(tmp_path / name) for name in ("one", "two"))
    assert (one.node, two.node) == (1, 2)
    assert (one.cluster, one.membership) == (two.cluster, two.membership)
    assert one.incarnation != two.incarnation


@pytest.mark.parametrize(
    ("node", "members", "words"),
    [
        ("n4", MEMBERS, "node n4 is not among the members n1, n2, n3"),
        ("one", MEMBERS, "'one' is not a node id"),
        ("n1", ["n1", ""], "'' is not a node id"),
    ],
)
def test_an_invalid_node_id_is_rejected_before_the_directory_is_created(
    tmp_path: Path, node: str, members: list[str], words: str
) -> None:
    """``format_directory`` reports an invalid node id before it creates the directory."""
    with pytest.raises(replog.ConfigError, match=words):
        replog.format_directory(tmp_path / "one", node=node, members=members, cluster="counters")
    assert not (tmp_path / "one").exists()


def test_a_directory_cannot_be_formatted_twice(tmp_path: Path) -> None:
    """A data directory can be formatted only once."""
    replog.format_directory(tmp_path / "one", node="n1", members=MEMBERS, cluster="counters")
    with pytest.raises(replog.Refused, match="already formatted for node n1"):
        replog.format_directory(tmp_path / "one", node="n1", members=MEMBERS, cluster="counters")


def test_replica_config_accepts_strings_for_paths_and_node_ids(tmp_path: Path) -> None:
    """``ReplicaConfig`` accepts strings for paths and node ids, as a configuration file does."""
    config = replog.ReplicaConfig(data_dir=str(tmp_path), members={"n1": "127.0.0.1:7101"})
    assert (config.data_dir, config.members) == (tmp_path, {replog.NodeId(1): "127.0.0.1:7101"})
    with pytest.raises(ValueError, match="is not a node id; write n1"):
        replog.ReplicaConfig(data_dir=tmp_path, members={"one": "127.0.0.1:7101"})


def test_an_interrupted_format_is_distinguished_from_a_foreign_directory(tmp_path: Path) -> None:
    """The error identifies an interrupted formatting, because it needs different advice than a foreign directory."""
    replog.format_directory(tmp_path / "one", node="n1", members=MEMBERS, cluster="counters")
    (tmp_path / "one" / "identity").unlink()
    with pytest.raises(replog.Refused, match="has a log but no identity file: formatting was interrupted"):
        replog.format_directory(tmp_path / "one", node="n1", members=MEMBERS, cluster="counters")


@pytest.mark.parametrize("kind", ["absent", "empty", "foreign"])
def test_verify_does_not_advise_formatting(tmp_path: Path, kind: str) -> None:
    path = tmp_path / "data"
    if kind != "absent":
        path.mkdir()
    if kind == "foreign":
        (path / "notes.txt").touch()
    with pytest.raises(replog.Refused, match="is not a data directory") as raised:
        verify(path)
    assert "replog init" not in str(raised.value)
    assert "empty one" not in str(raised.value)


def test_starting_on_an_empty_directory_warns_before_it_gives_the_init_command(tmp_path: Path) -> None:
    with pytest.raises(replog.Refused, match=r"mounted and do not run.*replog init .* --node .* --member "):
        open_directory(tmp_path)


def test_a_restore_into_a_used_directory_asks_for_an_empty_one(tmp_path: Path) -> None:
    path = tmp_path / "data"
    replog.format_directory(path, node="n1", members=["n1"], cluster="shop")
    membership = Membership(version=1, voters=(NodeId(1),))
    with pytest.raises(replog.Refused, match="A restore needs an empty directory") as raised:
        found_cluster(path, node=NodeId(1), membership=membership, cluster=b"", bring_in=lambda _path: b"")
    assert "replog serve" not in str(raised.value)
