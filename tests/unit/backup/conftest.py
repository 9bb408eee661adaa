"""Fixtures of the backup tests."""

from __future__ import annotations

from tests.system.faults.directories import quick_path

__all__ = ["quick_path"]
