"""A dynamic import counts as known only if the source names its package."""

from __future__ import annotations

import pytest

from replog.apply.deploys.loaded_code.files import CodeFile
from replog.apply.deploys.loaded_code.import_scan import Imports, imports_of


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        (b"__import__('rules' + '.fees')", Imports(frozenset({"rules.fees"}))),
        (b"__import__('rules.' + name)", Imports(frozenset({"rules.*"}))),
        (b"__import__('fees', level=0)", Imports(frozenset({"fees"}))),
        (b"__import__('fees', globals(), level=1)", Imports(frozenset(), "__import__")),
    ],
)
def test_the_target_of_a_dynamic_import(source: bytes, expected: Imports) -> None:
    file = CodeFile("bank.machine", "bank/machine.py", None, b"", source, is_own=True)
    assert imports_of(file, source, "bank", is_reached=True) == expected
