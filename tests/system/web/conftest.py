"""Fixtures that provide a running shop for the web tests."""

from pathlib import Path

import pytest

from .asgi_clients import ShopSite, open_site


@pytest.fixture
async def site(tmp_path: Path) -> ShopSite:
    return await open_site(tmp_path)
