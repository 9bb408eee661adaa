"""``replog init`` keeps the members' addresses, as the default of the ``members`` setting."""

import errno
from pathlib import Path
from unittest import mock

import pytest

import replog
from replog.cli.node.config_check import problems_with
from replog.cli.node.init import init
from replog.config import config_from_environment, load_config
from replog.config.loader import load_with_origins
from replog.storage.datadir import layout
from replog.storage.datadir.create import is_unused, undo_format
from replog.storage.datadir.members_file import MEMBERS_FILE
from replog.storage.datadir.other_files import other_files

ADDRESSES = {1: "127.0.0.1:7101", 2: "[::1]:7102"}


def initialized(path: Path) -> Path:
    init(path, node="n1", member=[f"n{node}={address}" for node, address in ADDRESSES.items()])
    return path


@pytest.fixture
def data(tmp_path: Path) -> Path:
    return initialized(tmp_path / "data")


def test_the_addresses_are_the_default_with_and_without_a_file(data: Path) -> None:
    (file := data.with_name("replica.toml")).write_text('data_dir = "data"')
    assert config_from_environment({"data_dir": data}).members == load_config(file).members == ADDRESSES
    assert replog.ReplicaConfig(data_dir=data).members == ADDRESSES
    _, origins = load_with_origins(file, {})
    assert origins["members"] == str(data / MEMBERS_FILE)


def test_configured_members_replace_all_of_them(data: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (data / MEMBERS_FILE).write_text("damaged")
    monkeypatch.setenv("REPLOG_MEMBERS", "n1=127.0.0.1:9")
    assert config_from_environment({"data_dir": data}).members == {1: "127.0.0.1:9"}


def test_bootstrap_mode_ignores_them(data: Path) -> None:
    bootstrap = {"cluster": "shop", "founders": "a:7101", "label": "a"}
    assert config_from_environment({"data_dir": data, "bootstrap": bootstrap}).members == {}


def test_a_kept_address_beyond_loopback_still_needs_tls(tmp_path: Path) -> None:
    init(tmp_path, node="n1", member=["n1=192.0.2.1:7101"])
    config = config_from_environment({"data_dir": tmp_path, "state_machine": "shop_sm:Shop"})
    assert any("insecure" in problem for problem in problems_with(None, config, {}))


@pytest.mark.parametrize("text", ["damaged", "", "members = {n1 = 5}", 'insecure = true\nmembers = {n1 = "a:1"}'])
def test_an_invalid_file_is_named(data: Path, text: str) -> None:
    (data / MEMBERS_FILE).write_text(text)
    with pytest.raises(replog.ConfigError, match=MEMBERS_FILE):
        config_from_environment({"data_dir": data})
    with pytest.raises(ValueError, match=MEMBERS_FILE):
        replog.ReplicaConfig(data_dir=data)


def test_the_error_says_why_a_directory_has_no_addresses(tmp_path: Path) -> None:
    with pytest.raises(replog.ConfigError, match="is not formatted"):
        config_from_environment({"data_dir": tmp_path})
    replog.format_directory(tmp_path, node="n1", members=["n1"], cluster="shop")
    with pytest.raises(replog.ConfigError, match=f"has no {MEMBERS_FILE}.*REPLOG_MEMBERS"):
        config_from_environment({"data_dir": tmp_path})


def test_a_program_that_starts_before_its_directory_is_formatted_learns_the_cause(tmp_path: Path) -> None:
    with pytest.raises(ValueError, match=r"n4 is not formatted.*replog init"):
        replog.ReplicaConfig(data_dir=tmp_path / "n4")


def test_the_file_hinders_neither_an_erasure_nor_a_join(data: Path) -> None:
    assert other_files(data, ["members"]).suspect == []
    assert is_unused(data)
    undo_format(data)
    assert not list(data.iterdir())


def test_init_can_be_repeated_after_a_full_disk(tmp_path: Path) -> None:
    with (
        mock.patch.object(layout, "write_members_file", side_effect=OSError(errno.ENOSPC, "")),
        pytest.raises(replog.Refused),
    ):
        initialized(tmp_path)
    assert config_from_environment({"data_dir": initialized(tmp_path)}).members == ADDRESSES
