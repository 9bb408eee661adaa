"""A fixture that runs the ``replog`` command in the test's own process."""

import json
from collections.abc import Callable
from typing import Any

import attrs
import pytest

from replog.cli.app import build_app
from replog.cli.kit import run


@attrs.frozen
class CommandResult:
    """The exit code, stdout and stderr of a finished command."""

    code: int
    out: str
    err: str

    @property
    def fields(self) -> dict[str, Any]:
        """The one JSON object on stdout."""
        fields: dict[str, Any] = json.loads(self.out)
        return fields


Replog = Callable[..., CommandResult]


@pytest.fixture
def replog(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Replog:
    """Return a function that runs ``replog`` in this process, with the user's environment settings removed."""
    for name in ("REPLOG_ENDPOINTS", "REPLOG_TLS", "REPLOG_LOG_LEVEL", "REPLOG_LOG_FORMAT", "COLUMNS"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr("sys.argv", ["replog"])

    def run_replog(*words: object) -> CommandResult:
        capsys.readouterr()
        tokens = [str(word) for word in words]
        code = run(build_app(tokens), tokens)
        output = capsys.readouterr()
        return CommandResult(int(code), output.out, output.err)

    return run_replog
