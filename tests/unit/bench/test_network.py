"""``bench network`` names what the machine lacks, before it starts anything."""

import pytest

from bench.commands.network import network
from bench.errors import BenchError


@pytest.mark.parametrize("lacking", ["root", "cc", "ip", "nsenter", "openssl"])
def test_a_missing_requirement_is_named(lacking: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("os.geteuid", lambda: 1000 if lacking == "root" else 0)
    monkeypatch.setattr("shutil.which", lambda program: None if program == lacking else program)
    with pytest.raises(BenchError, match=rf"\b{lacking}\b"):
        network()
