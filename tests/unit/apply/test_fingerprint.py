"""The code fingerprint changes with everything that it covers, and with nothing else."""

from __future__ import annotations

import os
import platform
import sys
from itertools import count
from pathlib import Path
from types import ModuleType

import pytest

from replog.apply.deploys.code_fingerprint import check_fingerprint, fingerprint_of
from replog.apply.deploys.loaded_code.files import FileReader
from replog.state_machine import StateMachine

from .projects import (
    MACHINE,
    Files,
    Finding,
    Layout,
    compiled,
    distribution,
    examine,
    imported,
    write,
    zipped,
)

FILES: Files = {
    "bank/__init__.py": "from .machine import Bank\n",
    "bank/machine.py": "import replog, fees as f\nfrom vendor.rates import *\nclass Bank(replog.StateMachine): ...\n",
    "bank/rules/limits.py": "LIMIT = 1\ndef later():\n    import lazy\n",
    "bank/notes.txt": "data",
    "fees.py": "import rounding\n",
    "rounding.py": "DIGITS = 2\n",
    "lazy.py": "",
    "unused.py": "",
    **distribution(
        "Vendor_Kit",
        "1.0",
        {"vendor/__init__.py": "", "vendor/rates.py": "import undeclared\ndef plot():\n    import extra\n"},
        requires='Requires-Dist: Deep.Down>=1\nRequires-Dist: extra; extra == "plots"\n',
    ),
    **distribution("deep_down", "1.0", {"deep.py": ""}),
    **distribution("undeclared", "1.0", {"undeclared.py": ""}),
    **distribution("extra", "1.0", {"extra.py": ""}),
}
PUBLISHED = "Tag: cp311-abi3-manylinux_2_28_x86_64\n"


class Projects:
    """Installs each project in a new directory, and fingerprints its machine ``bank.Bank``."""

    def __init__(self, directory: Path) -> None:
        self._directories = (directory / str(number) for number in count())

    def examine(self, files: Files, layout: Layout = lambda root: root) -> Finding:
        root = layout(write(next(self._directories) / "source", files))
        with imported(root, root / "site-packages") as bank:
            return examine(bank.Bank)

    def fingerprint(self, files: Files, layout: Layout = lambda root: root) -> str:
        finding = self.examine(files, layout)
        assert not finding.doubt
        return finding.fingerprint

    def is_covered(self, files: Files, name: str, layout: Layout = lambda root: root) -> bool:
        """Return whether the content of the file ``name`` matters. The project's location must not."""
        first, same, other = (self.fingerprint({**files, name: f"RATE = {rate}\n"}, layout) for rate in (10, 10, 20))
        assert first == same
        return first != other


@pytest.fixture
def projects(tmp_path: Path) -> Projects:
    return Projects(tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize(
    "changes",
    [
        {"bank/rules/limits.py": "LIMIT = 2\ndef later():\n    import lazy\n"},
        {"bank/new.py": ""},
        {"bank/2024-rules/new.py": ""},
        {"bank/fast.abi3.so": "binary"},
        {"rounding.py": "DIGITS = 3\n"},
        {"lazy.py": "changed = True\n"},
        {
            **{name: None for name in FILES if "deep_down-1.0" in name},
            **distribution("deep_down", "1.1", {"deep.py": ""}),
        },
        {"site-packages/vendor/__init__.py": "patched = True\n"},
        {"site-packages/deep.py": "patched = True\n"},
        {"site-packages/undeclared.py": "patched = True\n"},
    ],
    ids=[
        "own package", "new file", "name that is no identifier", "extension module", "indirect import", "lazy import",
        "distribution", "patched library", "dependency of a library", "undeclared dependency",
    ],
)  # fmt: skip
def test_a_code_change_changes_the_fingerprint(projects: Projects, changes: Files) -> None:
    assert projects.fingerprint({**FILES, **changes}) != projects.fingerprint(FILES)


@pytest.mark.slow
def test_the_fingerprint_ignores_location_data_files_and_unrelated_modules(projects: Projects) -> None:
    others = {
        "bank/notes.txt": "other",
        "unused.py": "x = 1",
        "bank/__pycache__/x.cpython-311.pyc": "stale",
        "bank/.#machine.py": "an editor's lock file",
        "site-packages/extra.py": "x = 1",
    }
    assert projects.fingerprint({**FILES, **others}) == projects.fingerprint(FILES)


@pytest.mark.slow
@pytest.mark.parametrize(
    "source",
    [
        "import os; import taxes",
        "\ufeffimport taxes",
        "import os, \\\n    taxes",
        "from \\\n taxes \\\n import RATE",
        "# a comment that ends in \\\nimport taxes",
        "if True: import taxes as t",
        "import os\r\nimport taxes\r\n",
        "import os\rimport taxes\r",
        "\fimport\ttaxes",
        "from taxes import(RATE)",
        "from taxes import*",
        "import \uff54axes",
        "'''\nfrom here import (unclosed\n'''\nimport taxes",
        b"# coding: latin-1\n# caf\xe9\nimport taxes",
        b"# coding: utf-7\n+AGk-mport taxes",
        "def later():\n    from taxes import RATE",
        "import importlib\ndef later(): importlib.import_module('taxes')",
        "from importlib import import_module as load\ndef later(): load(name='taxes')",
        "def later(): __import__('taxes')",
        "import importlib\ndef later(name): importlib.import_module(f'taxes.{name}')",
        "import importlib\ndef later(name): importlib.import_module('taxes.' + name)",
        "import importlib\ndef later(name): importlib.import_module('taxes.%s' % name)",
        "import importlib\ndef later(name): importlib.import_module('.{}'.format(name), 'taxes')",
    ],
    ids=ascii,
)
def test_every_way_to_write_an_import_is_followed(projects: Projects, source: str | bytes) -> None:
    text = source.encode() if isinstance(source, str) else source
    assert projects.is_covered({"bank.py": text + MACHINE.encode()}, "taxes/__init__.py")


def linked(root: Path) -> Path:
    (root / "taxes/rates").rename(root.parent / "shared")
    (root / "taxes/rates").symlink_to(root.parent / "shared")
    (root / "taxes/rates/loop").symlink_to(root / "taxes")
    (root / "taxes/itself.py").symlink_to("itself.py")
    (root / "taxes/broken.py").symlink_to("nowhere")
    return root


@pytest.mark.slow
@pytest.mark.parametrize("layout", [zipped, compiled, linked, lambda root: zipped(compiled(root))])
def test_every_layout_is_covered(projects: Projects, layout: Layout) -> None:
    files = {
        "bank/__init__.py": "from . import fees" + MACHINE,
        "bank/fees.py": "def later():\n    from taxes.rates import table\n    return table.RATE in {'a', 'b', 'c'}",
        "taxes/__init__.py": "",
    }
    assert projects.is_covered(files, "taxes/rates/table.py", layout)


@pytest.mark.slow
def test_an_archive_and_a_directory_agree(projects: Projects) -> None:
    assert projects.fingerprint(FILES, zipped) == projects.fingerprint(FILES)


@pytest.mark.slow
def test_every_portion_of_a_namespace_package_is_covered(projects: Projects) -> None:
    files = {"bank.py": "import acme.fees" + MACHINE, "acme/fees.py": "def later():\n    from . import taxes"}
    assert projects.is_covered(files, "site-packages/acme/taxes.py")


@pytest.mark.slow
@pytest.mark.parametrize("name", ["colorsys", "caf\xe9"])
def test_a_module_with_a_standard_or_unusual_name_is_covered(
    projects: Projects, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delitem(sys.modules, name, raising=False)
    assert projects.is_covered({"bank.py": f"import {name}" + MACHINE}, f"{name}.py")


@pytest.mark.slow
def test_an_installed_project_is_covered_like_its_source_tree(projects: Projects) -> None:
    project = {"bank/__init__.py": "import taxes" + MACHINE, "taxes/__init__.py": "def later():\n    import rates"}
    assert projects.is_covered(distribution("app", "0.1", project), "site-packages/taxes/__init__.py")
    assert projects.is_covered(distribution("app", "0.1", project), "rates.py")
    assert projects.fingerprint(distribution("app", "0.1", project)) == projects.fingerprint(project)


@pytest.mark.slow
@pytest.mark.parametrize(("installer", "is_own"), [("pip", True), ("conda", False)])
def test_a_second_project_from_a_directory_is_own_code(projects: Projects, installer: str, is_own: bool) -> None:
    about = {"direct_url.json": '{"dir_info": {}, "url": "file:///taxes"}', "INSTALLER": installer}
    taxes = distribution("taxes", "0.1", {"taxes.py": "def later():\n    import rates"}, **about)
    assert projects.is_covered({"bank.py": "import taxes" + MACHINE, **taxes}, "rates.py") == is_own


@pytest.mark.slow
def test_a_system_package_is_a_library(projects: Projects) -> None:
    files = {
        "bank.py": "import taxes" + MACHINE,
        "site-packages/taxes.py": "def plugin(name): __import__(name)",
        "site-packages/python_taxes-1.0.egg-info/top_level.txt": "taxes\n",
        "site-packages/python_taxes-1.0.egg-info/requires.txt": "rates>=1\n\n[plots]\nextra\n",
        "site-packages/rates-1.0.egg-info/PKG-INFO": "",
        "site-packages/extra-1.0.egg-info/PKG-INFO": "",
    }
    assert projects.is_covered(files, "site-packages/rates.py")
    assert not projects.is_covered(files, "site-packages/extra.py")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("about", "is_covered"),
    [
        ({"WHEEL": PUBLISHED}, False),
        ({"WHEEL": PUBLISHED, "direct_url.json": '{"archive_info": {}}'}, True),
        ({"WHEEL": "Tag: cp311-cp311-linux_x86_64\n"}, True),
    ],
    ids=["from an index", "from a file", "built here"],
)
def test_only_a_published_wheel_is_identified_by_its_version(
    projects: Projects, about: dict[str, str], is_covered: bool
) -> None:
    files = {"bank.py": "import taxes" + MACHINE, **distribution("taxes", "1.0", {"taxes/__init__.py": ""}, **about)}
    assert projects.is_covered(files, "site-packages/taxes/fast.abi3.so") == is_covered


@pytest.mark.slow
@pytest.mark.parametrize(
    "source",
    [
        "import importlib\ndef later(name): importlib.import_module(name)",
        "import importlib\ndef later(name): importlib.import_module(f'rules_{name}')",
        "import importlib\ndef later(name): importlib.import_module('.rules', name)",
        "import importlib\nload = importlib.import_module",
        "def later(name): __import__(name)",
        "def later(): __import__('rules', globals(), {}, [], 1)",
        "def later(path): exec(open(path).read())",
        "import importlib.util\ndef later(spec, module): spec.loader.exec_module(module)",
        "from importlib.metadata import entry_points\ndef later(): return entry_points(group='rules')",
        "import runpy\ndef later(): runpy.run_path('rules.py')",
        "import sys\ndef later():\n    sys.path.append('plugins')\n    import rules",
    ],
)
def test_loading_code_that_the_source_does_not_name_is_a_doubt(projects: Projects, source: str) -> None:
    files = {"bank/__init__.py": "from . import (\n    fees,  # (all)\n    plugins,\n)" + MACHINE, "bank/fees.py": ""}
    assert "bank.plugins" in projects.examine({**files, "bank/plugins.py": source}).doubt
    assert not projects.examine({**files, "bank/plugins.py": "", "bank/web.py": source}).doubt


@pytest.mark.slow
def test_a_computed_import_is_a_doubt_in_bytecode_and_behind_another(projects: Projects) -> None:
    computed = "def later(name): __import__(name)"
    assert projects.examine({"bank.py": computed + MACHINE}, compiled).doubt
    within = {"bank/__init__.py": "def later(name): __import__(f'{__name__}.{name}')" + MACHINE}
    assert not projects.examine(within).doubt
    assert projects.examine({**within, "bank/rule.py": computed}).doubt


@pytest.mark.slow
@pytest.mark.parametrize(
    "source",
    [
        "def later(session): session.exec('query'); session.resolve_name(); session.entry_points",
        "try:\n    import missing\nexcept ImportError:\n    missing = None",
        "import dataclasses, functools\n@dataclasses.dataclass\nclass Row:\n    @functools.cache\n    def f(self): ...",
        "import os.path, collections.abc, decimal",
        "class Proxy:\n    def __getattribute__(self, name): raise RuntimeError\nproxy = Proxy()",
        "COUNT = 0\ndef count():\n    global COUNT\n    COUNT += 1\ncount()",
        "def later():\n    import broken",
    ],
)
def test_ordinary_code_is_sure(projects: Projects, source: str) -> None:
    assert not projects.examine({"bank.py": source + MACHINE, "broken.py": "exec(]"}).doubt


@pytest.mark.slow
def test_the_python_version_and_the_release_change_the_fingerprint(monkeypatch: pytest.MonkeyPatch) -> None:
    before = fingerprint_of(StateMachine, "1.0")
    assert fingerprint_of(StateMachine, "1.1") != before
    monkeypatch.setattr(platform, "python_version", lambda: "3.99.0")
    assert fingerprint_of(StateMachine, "1.0") != before


@pytest.mark.slow
@pytest.mark.parametrize("module", ["no_such_module", "typed_in", __name__])
def test_a_class_without_a_file_is_a_doubt(module: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "typed_in", ModuleType("typed_in"))
    names = {"__name__": module}
    exec(compile(MACHINE, "elsewhere.py", "exec"), vars(sys.modules[module]) if module == "typed_in" else names)
    machine = vars(sys.modules["typed_in"]).get("Bank", names.get("Bank"))
    assert "code_fingerprint" in examine(machine).doubt


def test_an_unreadable_file_is_a_doubt(projects: Projects, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_arguments: object) -> None:
        raise OSError(os.strerror(5))

    monkeypatch.setattr(FileReader, "read", fail)
    assert os.strerror(5) in projects.examine(FILES).doubt


@pytest.mark.parametrize("text", ["", "two words", "x" * 81, "caf\xe9", "line\n"])
def test_a_supplied_fingerprint_must_be_short_and_printable(text: str) -> None:
    check_fingerprint("sha256:" + "0" * 64)
    with pytest.raises(ValueError, match="code_fingerprint"):
        check_fingerprint(text)
