"""Atomically written files are private to their owner, whatever was at their path before."""

from pathlib import Path

from replog.storage.files.atomic import write_durably


def test_a_leftover_partial_file_does_not_leak_the_key(tmp_path: Path) -> None:
    """A leftover ``.partial`` file leaks the key neither through its permissions nor through an open descriptor."""
    partial = tmp_path / "tls.key.partial"
    partial.touch()
    partial.chmod(0o666)
    with partial.open("rb") as opened:
        write_durably(tmp_path / "tls.key", b"secret")
        assert opened.read() == b""
    assert (tmp_path / "tls.key").stat().st_mode & 0o777 == 0o600


def test_write_durably_does_not_follow_a_symlink_at_the_partial_path(tmp_path: Path) -> None:
    """``write_durably`` does not follow a symlink at the ``.partial`` path, so the link's target is unchanged."""
    elsewhere = tmp_path / "elsewhere"
    elsewhere.write_bytes(b"mine")
    (tmp_path / "tls.key.partial").symlink_to(elsewhere)
    write_durably(tmp_path / "tls.key", b"secret")
    assert elsewhere.read_bytes() == b"mine"
    assert not (tmp_path / "tls.key").is_symlink()
