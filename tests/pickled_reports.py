"""A pytest plugin that sends the reports of xdist's workers as pickles.

xdist encodes and decodes three reports for each test in pure Python, which costs as much as a small test.
"""

import pickle
from collections.abc import Generator
from typing import Any

import pytest


@pytest.hookimpl(wrapper=True)
def pytest_report_to_serializable() -> Generator[None, Any, dict[str, bytes]]:
    return {"pickle": pickle.dumps((yield))}


@pytest.hookimpl(tryfirst=True)
def pytest_report_from_serializable(data: dict[str, Any]) -> None:
    """Restore the fields in place, for pytest's own hook."""
    if "pickle" in data:
        data.update(pickle.loads(data.pop("pickle")))
