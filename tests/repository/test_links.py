"""The links, files and commands that the documentation names exist, and so do the pages that the code names."""

import ast
import functools
import re
from pathlib import Path

import pytest

from .imports import ROOT, files
from .reference import commands
from .reference.markdown import anchor

PAGES = sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("shop_sm/**/*.md")])
each_page = pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))


def prose(page: Path) -> str:
    return re.sub(r"```.*?```", "", page.read_text(), flags=re.DOTALL)


def source(path: Path) -> str:
    return path.read_text().replace("{DOCS}/", "docs/")


def links(page: Path) -> list[str]:
    """Return the relative targets of a page's links and images."""
    return re.findall(r"\]\((?!\w+:)([^)\s]+)\)", re.sub(r"`[^`\n]+`", "", prose(page)))


@functools.cache
def anchors(page: Path) -> frozenset[str]:
    return frozenset(map(anchor, re.findall(r"^#+ (.+)$", prose(page), re.MULTILINE)))


@functools.cache
def flags_of(command: str) -> frozenset[str]:
    return frozenset(flag for argument in commands.arguments(commands.commands()[command]) for flag in argument.names)


def exists(target: str, page: Path) -> bool:
    """Return whether the file that ``target`` names relative to ``page`` exists, and has the heading it names."""
    name, _, fragment = target.partition("#")
    path = page.parent / name if name else page
    if not path.exists() or not fragment:
        return path.exists()
    return fragment in anchors(path.resolve())


@each_page
def test_every_link_target_exists(page: Path) -> None:
    assert not [target for target in links(page) if not exists(target, page)]


@each_page
def test_the_files_and_tests_that_a_page_names_exist(page: Path) -> None:
    for name, test in re.findall(r"`((?:replog|tests|bench|shop_sm|docs)/[\w/.-]+)(?:::(\w+))?`", page.read_text()):
        assert (ROOT / name).exists(), name
        assert not test or f"def {test}(" in (ROOT / name).read_text(), (name, test)


@each_page
def test_the_relative_paths_in_prose_exist(page: Path) -> None:
    """A path starts at the repository or the package. A bare file name lies beside the previous path of its paragraph.

    Without such a path, a bare name is one of the reader's own files.
    """
    missing = []
    for paragraph in re.split(r"\n(?=[\n|-])", prose(page)):
        folder = None
        for name in re.findall(r"(?<!\[)`(\w[\w/]*\.py)`", paragraph):
            if "/" in name:
                folder = Path(name).parent
            if folder and not any((base / folder / Path(name).name).exists() for base in (ROOT, ROOT / "replog")):
                missing.append(name)
    assert not missing


@each_page
def test_the_commands_and_flags_that_a_page_names_exist(page: Path) -> None:
    known = commands.commands()
    for text in re.findall(r"`(replog [a-z][^`\n]*)`", page.read_text()):
        names = [name for name in known if f"{text} ".startswith(f"{name} ") or name.startswith(f"{text} ")]
        assert names, text
        flags = {flag for name in names for flag in flags_of(name)}
        assert set(re.findall(r"(?<= )--[a-z-]+", text)) <= flags | {"--help"}, text


def test_the_index_lists_every_page() -> None:
    index, api = ROOT / "docs/index.md", ROOT / "docs/reference/api.md"
    listed = {(page.parent / target).resolve() for page in (index, api) for target in links(page)}
    assert not [page for page in PAGES if page not in {index, *listed} and page.name != "README.md"]


def test_every_picture_is_used() -> None:
    used = {(page.parent / target).resolve() for page in PAGES for target in links(page)}
    assert {*ROOT.glob("docs/**/*.svg"), *ROOT.glob("docs/**/*.png")} <= used


def test_the_pages_that_the_code_names_exist() -> None:
    paths = [*files("replog", "shop_sm", "bench", "examples"), *ROOT.glob("docs/monitoring/*")]
    missing = [
        (str(path.relative_to(ROOT)), target)
        for path in paths
        for target in re.findall(r"\bdocs/[\w/-]+\.md(?:#[\w-]+)?", source(path))
        if not exists(target, ROOT / "README.md")
    ]
    assert not missing


def test_the_sections_that_messages_name_exist() -> None:
    """A message refers to a section as: "heading" in docs/page.md."""
    text = "".join(map(source, files("replog")))
    named = set(re.findall(r'"([\w ]+)" in `*(docs/[\w/-]+\.md)', text))
    assert named
    assert not [
        (heading, page) for heading, page in named if not exists(f"{page}#{anchor(heading)}", ROOT / "README.md")
    ]


def test_messages_cite_the_installed_manual() -> None:
    """A user of a wheel has no repository. Write f"{DOCS}/operate/page.md", with ``replog.support.manual.DOCS``."""
    bare = re.compile(r"(?<![\w/.-])\w[\w/-]*\.md\b")
    for path in files("replog", "shop_sm"):
        if ".md" in (text := path.read_text()):
            nodes = list(ast.walk(ast.parse(text)))
            docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
            texts = [str(node.value) for node in nodes if isinstance(node, ast.Constant) and node not in docstrings]
            assert not list(filter(bare.search, texts)), path
    assert not [name for name, command in commands.commands().items() if bare.search(command.help)]
