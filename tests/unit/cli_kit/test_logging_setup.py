"""What the commands' log lines contain, and what they never contain."""

import json
import logging
from collections.abc import Iterator
from contextvars import Context

import pytest
import structlog

from replog.cli.kit import LogFormat, configure_logging


@pytest.fixture(autouse=True)
def _configured_again() -> Iterator[None]:
    """Restore the structlog configuration after each test."""
    before = structlog.get_config()
    yield
    structlog.configure(**before)


@pytest.mark.parametrize("log_format", ["json", "pretty"])
def test_a_traceback_omits_local_variables(capsys: pytest.CaptureFixture[str], log_format: LogFormat) -> None:
    """Tracebacks omit local variables, which can hold command payloads that readers of the log must not see."""
    configure_logging("info", log_format)
    try:
        command = bytes.fromhex("61206E616D65")
        command.decode("no such codec")
    except LookupError:
        structlog.get_logger().error("failed", exc_info=True)
    told = capsys.readouterr().err
    assert "LookupError" in told
    assert "a name" not in told


@pytest.mark.parametrize("is_configured", [False, True])
def test_the_applications_records_are_logged_unless_it_has_its_own_handler(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, is_configured: bool
) -> None:
    level = logging.root.level
    with monkeypatch.context() as patch:
        patch.setattr(logging.root, "handlers", [logging.NullHandler()] if is_configured else [])
        configure_logging("info", "json", node="n1")
        logging.getLogger("billing").debug("hidden")
        Context().run(logging.getLogger("billing").info, "paid %d", 5)  # a command runs in an empty context
    logging.root.setLevel(level)
    lines = [json.loads(line) for line in capsys.readouterr().err.splitlines()]
    shown = [(line["event"], line["level"], line["logger"], line["node"]) for line in lines]
    assert shown == ([] if is_configured else [("paid 5", "info", "billing", "n1")])
