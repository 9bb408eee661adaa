"""The library's logger imports structlog late, and loses no warning for that."""

import sys

import pytest

from replog.process.logger import Logger, logging_fields


@pytest.mark.parametrize("is_importable", [True, False])
def test_only_a_warning_reaches_stderr_without_a_configuration(monkeypatch, capsys, is_importable):
    import structlog

    monkeypatch.setattr(structlog, "is_configured", lambda: False)
    if not is_importable:
        monkeypatch.setitem(sys.modules, "structlog", None)
    log = Logger("test").bind(node="n1")
    log.info("quiet")
    log.warning("loud", slot=7)
    printed = capsys.readouterr()
    assert not printed.out
    assert "quiet" not in printed.err
    assert all(word in printed.err for word in ("loud", "n1", "7"))


def test_an_event_below_a_warning_does_not_import_structlog(monkeypatch):
    monkeypatch.delitem(sys.modules, "structlog", raising=False)
    Logger("test").info("quiet")
    assert "structlog" not in sys.modules


def test_a_configured_structlog_gets_every_level():
    from structlog.testing import capture_logs

    with capture_logs() as events:
        Logger("test").info("quiet")
    assert [one["event"] for one in events] == ["quiet"]


def test_only_a_logger_that_was_bound_in_the_block_keeps_its_fields():
    """A replica's threads use such loggers, and the host's task may use a client after its replica has stopped."""
    from structlog.testing import capture_logs

    plain = Logger("test")
    with capture_logs() as events:
        with logging_fields(directory="acme"):
            bound = plain.bind(node="n1")
            plain.info("inside")
        bound.info("bound")
        plain.info("outside")
    assert [one.get("directory") for one in events] == ["acme", "acme", None]
