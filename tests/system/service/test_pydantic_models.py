"""pydantic models are stored like dataclasses, validated by the caller, and never validated when they are read.

These tests start processes. The others are in ``tests/unit/service/test_pydantic_models.py``.
"""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow


def test_replog_does_not_import_pydantic() -> None:
    program = (
        "import sys, replog.sim, replog.recipes, replog.testing; replog.testing.Sandbox(replog.recipes.Store()); "
        "assert not {'pydantic', 'annotated_types'} & sys.modules.keys()"
    )
    subprocess.run([sys.executable, "-c", program], check=True)
