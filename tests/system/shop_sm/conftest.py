"""The fixtures of the unit tests of the same code."""

from tests.unit.shop_sm.conftest import log, shop

__all__ = ["log", "shop"]
