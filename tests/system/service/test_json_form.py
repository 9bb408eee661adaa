"""The exact JSON form: what it looks like, that values survive it, and that the schema is as strict as the parser.

These tests start processes. The others are in ``tests/unit/service/test_json_form.py``.
"""

import shutil
import subprocess

import pytest

from replog.service.tools.json.json_form import (
    dumps,
    from_json,
    loads,
    to_json,
)
from tests.unit.service.test_json_form import assert_same, random_cases


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("node") is None, reason="needs Node.js")
def test_values_survive_javascript() -> None:
    cases = list(random_cases(200))
    script = "process.stdout.write(JSON.stringify(JSON.parse(require('fs').readFileSync(0, 'utf8'))))"
    sent = dumps([to_json(shape, value) for shape, value in cases]).encode()
    received = subprocess.run(["node", "-e", script], input=sent, capture_output=True, check=True, timeout=60).stdout
    for (shape, value), data in zip(cases, loads(received), strict=True):
        assert_same(shape, from_json(shape, data), value)
