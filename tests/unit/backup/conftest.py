"""What several of these tests begin with."""

from __future__ import annotations

from tests.system.faults.directories import quick_path

__all__ = ["quick_path"]
