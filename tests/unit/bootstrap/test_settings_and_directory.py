"""The ``[bootstrap]`` settings, and the data directory of a node that has not been formatted yet."""

import socket
from pathlib import Path

import pytest

from replog import BootstrapOptions, ConfigError, Refused, config_from_environment, load_config
from replog.paxos.membership import Membership
from replog.storage.datadir import bootstrap_marker
from replog.storage.datadir.bootstrap_marker import is_blank, open_candidate, remove_candidate_file
from replog.storage.datadir.layout import read_identity
from tests.unit.cli.conftest import Replog
from tests.unit.cli.conftest import replog as replog


@pytest.fixture
def variables(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> pytest.MonkeyPatch:
    monkeypatch.setattr(socket, "gethostname", lambda: "web-3.web.example")
    monkeypatch.setenv("REPLOG_DATA_DIR", str(tmp_path / "data"))
    monkeypatch.setenv("REPLOG_BOOTSTRAP_CLUSTER", "shop")
    monkeypatch.setenv("REPLOG_BOOTSTRAP_FOUNDERS", "web-0.web:7101, web-1.web:7101,")
    return monkeypatch


def test_the_label_and_the_address_follow_from_the_host_name(variables: pytest.MonkeyPatch) -> None:
    options = config_from_environment().bootstrap
    assert (options.own_label, options.own_address) == ("web-3", "web-3.web:7101")
    assert options.founder_addresses == {"web-0": "web-0.web:7101", "web-1": "web-1.web:7101"}


def test_a_file_lists_the_founders(tmp_path: Path) -> None:
    (tmp_path / "r.toml").write_text(
        'data_dir = "d"\n[bootstrap]\ncluster = "c"\nlabel = "a"\nfounders = ["a=[::1]:1"]'
    )
    assert load_config(tmp_path / "r.toml").bootstrap.own_address == "[::1]:1"


@pytest.mark.parametrize(
    ("name", "value", "message"),
    [
        ("DATA_DIR", "", "there is no configuration"),
        ("BOOTSTRAP_CLUSTER", "", "cluster is missing"),
        ("BOOTSTRAP_FOUNDERS", "", "founders is missing"),
        ("BOOTSTRAP_FOUNDERS", "web-0", "is not host:port"),
        ("BOOTSTRAP_FOUNDERS", "10.0.0.1:7101", "no label for 10.0.0.1:7101"),
        ("BOOTSTRAP_FOUNDERS", "n1=10.0.0.1:7101", "not a valid label"),
        ("BOOTSTRAP_FOUNDERS", "a.x:1,a.y:1", "names a twice"),
        ("BOOTSTRAP_FOUNDERS", "a=h:1,b=h:1", "names h:1 twice"),
        ("BOOTSTRAP_FOUNDERS", "a=10.0.0.1:7101", "web-3 is not among the founders"),
        ("BOOTSTRAP_LABEL", "web 3", "not a valid label"),
        ("BOOTSTRAP_ADDRESS", "0.0.0.0:7101", "wildcard"),
        ("BOOTSTRAP_ADDRESS", "web-0.web:7101", "founders has web-0=web-0.web:7101"),
        ("BOOTSTRAP_FOUNDING_DELAY_S", "-1", "at least 0"),
    ],
)
def test_an_invalid_environment_variable_is_named_in_the_error(
    variables: pytest.MonkeyPatch, name: str, value: str, message: str
) -> None:
    variables.setenv(f"REPLOG_{name}", value)
    with pytest.raises(ConfigError, match=message):
        config_from_environment()


def test_founders_must_be_strings() -> None:
    with pytest.raises(TypeError, match="list of addresses"):
        BootstrapOptions(cluster="c", founders=[7101])


@pytest.mark.slow
def test_config_check_accepts_an_empty_directory_and_no_file(variables: pytest.MonkeyPatch, replog: Replog) -> None:
    variables.setenv("REPLOG_BOOTSTRAP_FOUNDERS", "web-3=127.0.0.1:7101")
    variables.setenv("REPLOG_STATE_MACHINE", "shop_sm:Shop")
    done = replog("config", "check")
    assert (done.code, "web-3=127.0.0.1:7101" in done.out) == (0, True), done


def format_founder(directory: bootstrap_marker.CandidateDirectory) -> None:
    directory.format(node=1, cluster=bytes(16), membership=Membership(1, (1,)), genesis=b"g", peers=())


def test_a_blank_directory_inside_a_data_directory_is_refused(tmp_path: Path) -> None:
    """An operator has restored into the volume's root, and the node's directory is one level below."""
    with open_candidate(tmp_path, "web-0") as restored:
        format_founder(restored)
    with pytest.raises(Refused, match=f"{tmp_path} is a data directory"), open_candidate(tmp_path / "data", "web-0"):
        pass
    assert not (tmp_path / "data").exists()


def test_a_restart_keeps_the_directory_id_and_what_the_node_has_seen(tmp_path: Path) -> None:
    (tmp_path / "lost+found").mkdir()
    with open_candidate(tmp_path, "web-0") as first:
        first.note_cluster()
        with pytest.raises(Refused, match="already held"), open_candidate(tmp_path, "web-0"):
            pass
    with open_candidate(tmp_path, "web-0") as second:
        assert (second.incarnation, second.has_seen_cluster) == (first.incarnation, True)
    with open_candidate(tmp_path, "web-1") as relabelled:
        assert relabelled.incarnation != first.incarnation


def test_an_interrupted_formatting_is_repeated(tmp_path: Path) -> None:
    with open_candidate(tmp_path, "web-0") as directory:
        format_founder(directory)
    (tmp_path / "identity").rename(tmp_path / "identity.partial")
    assert is_blank(tmp_path)
    with open_candidate(tmp_path, "web-0") as again:
        format_founder(again)
    assert not is_blank(tmp_path)
    assert read_identity(tmp_path).incarnation == directory.incarnation


def test_a_directory_that_may_hold_promises_or_other_files_is_never_blank(tmp_path: Path) -> None:
    with open_candidate(tmp_path / "data", "web-0") as directory:
        format_founder(directory)
    remove_candidate_file(tmp_path / "data")
    (tmp_path / "data" / "identity").unlink()
    assert not is_blank(tmp_path / "data")
    assert not is_blank(tmp_path)
