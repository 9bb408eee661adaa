"""Fixtures that provide a running shop for the web tests."""

from __future__ import annotations

from pathlib import Path

import pytest

from .visiting import Town, open_town


@pytest.fixture
async def town(tmp_path: Path) -> Town:
    return await open_town(tmp_path)
