"""pydantic models are stored like dataclasses, validated by the caller, and never validated when they are read.

These tests start processes. The others are in ``tests/unit/service/test_pydantic_models.py``.
"""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow


def test_the_fingerprint_of_a_service_with_models_is_sure() -> None:
    program = (
        "from tests.unit.service.model_service import App; from replog.apply.deploys import code_fingerprint; "
        "assert not (doubt := code_fingerprint.fingerprint_doubt(App)), doubt"
    )
    subprocess.run([sys.executable, "-c", program], check=True, cwd=Path(__file__).parents[3])


def test_replog_does_not_import_pydantic() -> None:
    program = (
        "import sys, replog.sim, replog.recipes, replog.testing; replog.testing.Sandbox(replog.recipes.Store()); "
        "assert not {'pydantic', 'annotated_types'} & sys.modules.keys()"
    )
    subprocess.run([sys.executable, "-c", program], check=True)
