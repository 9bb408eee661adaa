"""What the commands' log lines contain, and what they never contain."""

from collections.abc import Iterator

import pytest
import structlog

from replog.cli_kit import LogFormat, configure_logging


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
