"""The wheel has the licence, the type marker, the commands and a description that works on a package index."""

import email
import email.message
import re
import runpy
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from .imports import ROOT

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> zipfile.ZipFile:
    return build(ROOT, tmp_path_factory.mktemp("dist"))


def build(source: Path, folder: Path) -> zipfile.ZipFile:
    """Build the wheel in the same way as for a release."""
    command = [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", str(folder)]
    subprocess.run(command, cwd=source, check=True, capture_output=True)
    (path,) = folder.glob("*.whl")
    return zipfile.ZipFile(path)


def about(wheel: zipfile.ZipFile, file: str) -> str:
    """Return the text of a file in the wheel's ``.dist-info`` directory."""
    (name,) = (name for name in wheel.namelist() if re.fullmatch(rf"replog-[^/]+\.dist-info/{file}", name))
    return wheel.read(name).decode()


@pytest.fixture
def metadata(wheel: zipfile.ZipFile) -> email.message.Message:
    return email.message_from_string(about(wheel, "METADATA"))


def test_the_wheel_has_the_whole_library_and_no_tests_or_benchmarks(wheel: zipfile.ZipFile) -> None:
    """The wheel has every module, ``py.typed`` and the demo data, and no tests or benchmarks."""
    names = set(wheel.namelist())
    modules = {str(path.relative_to(ROOT)) for room in ("replog", "shop_sm") for path in (ROOT / room).rglob("*.py")}
    assert modules | {"replog/py.typed", "shop_sm/data/cdnow_sample.txt"} <= names
    assert {name.partition("/")[0] for name in names if ".dist-info/" not in name} == {"replog", "shop_sm"}


def test_an_installed_wheel_finds_every_page_of_the_manual(wheel: zipfile.ZipFile, tmp_path: Path) -> None:
    wheel.extractall(
        tmp_path, [name for name in wheel.namelist() if name.startswith(("replog/docs/", "replog/support/manual"))]
    )
    installed = Path(runpy.run_path(str(tmp_path / "replog/support/manual.py"))["DOCS"])
    assert installed.is_relative_to(tmp_path)
    assert all((installed / page.relative_to(ROOT / "docs")).exists() for page in ROOT.glob("docs/**/*.md"))


def test_the_wheel_has_the_files_that_the_manual_links_to(wheel: zipfile.ZipFile) -> None:
    linked = {
        f"replog/{(page.parent / link).resolve().relative_to(ROOT)}"
        for page in ROOT.glob("docs/**/*.md")
        for link in re.findall(r"\]\(([\w./-]+)[)#]", page.read_text())
        if (page.parent / link).is_file()
    }
    assert {"replog/examples/sqlite_store.py", "replog/CHANGELOG.md"} <= linked
    assert linked - set(wheel.namelist()) == set()


@pytest.mark.parametrize("is_checkout", [True, False])
def test_the_wheel_has_no_file_that_git_ignores(tmp_path: Path, is_checkout: bool) -> None:
    for name in ("pyproject.toml", "hatch_build.py", "README.md", "LICENSE", ".gitignore"):
        shutil.copy(ROOT / name, tmp_path)
    ignored = ["examples/tokens.toml", "examples/.venv/lib.py", "replog/tokens.toml"]
    if is_checkout:
        subprocess.run(["git", "init", "--quiet", "--template=", tmp_path], check=True)
        (tmp_path / ".git/info").mkdir()
        (tmp_path / ".git/info/exclude").write_text("my*\n")
        ignored += ["examples/my [1] é.toml", "docs/my/notes.md", "shop_sm/my.py"]
    for name in (*ignored, "examples/replica.toml"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    names = {name for name in build(tmp_path, tmp_path / "dist").namelist() if ".dist-info/" not in name}
    assert names == {"replog/README.md", "replog/examples/replica.toml"}


def test_the_wheel_has_its_licence(wheel: zipfile.ZipFile, metadata: email.message.Message) -> None:
    """The wheel includes the licence file, and its metadata names the licence."""
    assert about(wheel, "licenses/LICENSE") == (ROOT / "LICENSE").read_text()
    assert metadata["License-Expression"] == "MIT"


def test_the_metadata_has_keywords_and_classifiers(metadata: email.message.Message) -> None:
    """The metadata has keywords, and classifiers for the operating system, the framework and type annotations."""
    classifiers = set(metadata.get_all("Classifier", []))
    assert {"Operating System :: POSIX :: Linux", "Framework :: Trio", "Typing :: Typed"} <= classifiers
    assert metadata["Keywords"]


def test_the_wheel_declares_exactly_the_expected_extras(metadata: email.message.Message) -> None:
    """The extras are tracing, pytest fixtures, TLS and the web shop. The benchmarks are not in the wheel."""
    assert metadata.get_all("Provides-Extra", []) == ["otel", "pydantic", "pytest", "tls", "web"]


def test_both_commands_and_the_pytest_plugin_are_installed(wheel: zipfile.ZipFile) -> None:
    assert about(wheel, "entry_points.txt").split() == [
        "[console_scripts]", "replog", "=", "replog.cli:main", "shop", "=", "shop_sm.cli:main",
        "[pytest11]", "replog", "=", "replog.pytest_plugin",
    ]  # fmt: skip


def test_the_package_description_has_no_pictures_or_relative_links(metadata: email.message.Message) -> None:
    """The package description keeps the README's text, without pictures or relative links that break on an index."""
    page = str(metadata.get_payload())
    assert ".png" not in page
    assert not [target for target in re.findall(r"\]\(([^)]+)\)", page) if "://" not in target]
    assert "docs/operate/deploy.md" in page
    assert len(page) > 0.8 * len((ROOT / "README.md").read_text())
