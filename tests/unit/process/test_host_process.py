"""The library leaves its host process as it found it. Each test runs a host program in a new interpreter."""

import pytest

from tests.repository.imports import files, imported_modules, module_of


@pytest.mark.slow
def test_library_code_logs_only_through_its_own_logger() -> None:
    """A logger from ``structlog.get_logger`` would print to the stdout of a host that has not configured structlog."""
    mentioning = [path for path in files("replog") if b"structlog" in path.read_bytes()]
    users = {module_of(path) for path in mentioning if "structlog" in imported_modules(path)}
    assert {module for module in users if not module.startswith("replog.cli")} == {"replog.process.logger"}
