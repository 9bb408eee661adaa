"""pyproject.toml declares every package that the code imports, each with a lower bound."""

import re
import sys
from importlib.metadata import packages_distributions

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from .imports import ROOT, files, imported_modules
from .lowest.requirements import ALL_EXTRAS, CORE, EXTRAS, GROUPS, lowest_pin

OWN = {"replog", "shop_sm", "bench", "examples", "tests", "changes"}
"""A program of the compatibility suite imports ``tests.verification.changes`` as ``changes``, beside an old tree."""
ALL_GROUPS = [requirement for group in GROUPS.values() for requirement in group]
FASTAPI = [text for text in GROUPS["dev"] if text.startswith("fastapi")]
PINS = [
    pin for path in ROOT.glob("constraints/*.txt") for pin in re.findall(r"(?m)^([\w.-]+)==(\S+)", path.read_text())
]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("folder", "requirements"),
    [
        ("replog", CORE + EXTRAS["otel"] + EXTRAS["pytest"] + EXTRAS["tls"] + EXTRAS["web"]),
        ("shop_sm", CORE + EXTRAS["web"]),
        ("examples", CORE + EXTRAS["web"] + EXTRAS["pytest"] + FASTAPI),
        ("bench", CORE + GROUPS["bench"] + GROUPS["peers"]),
        ("tests", CORE + ALL_EXTRAS + ALL_GROUPS),
    ],
)
def test_every_imported_package_is_declared(folder: str, requirements: list[str]) -> None:
    """A package that arrives only as the dependency of another one can disappear with any release of that one."""
    declared = {canonicalize_name(Requirement(text).name) for text in requirements}
    imported = {
        module.partition(".")[0]
        for path in files(folder)
        for module in imported_modules(path)
        if not (path.parent / f"{module}.py").exists()  # a script imports the files beside it by their bare names
    }
    providers = {"grpc": ["grpcio"], "nats": ["nats-py"], **packages_distributions()}  # ``peers`` is not installed
    assert not {
        package
        for package in imported - OWN - sys.stdlib_module_names
        if declared.isdisjoint(map(canonicalize_name, providers.get(package, [package])))
    }


@pytest.mark.parametrize("text", CORE + ALL_EXTRAS + ALL_GROUPS)
def test_the_pinned_version_satisfies_the_declared_bound(text: str) -> None:
    requirement = Requirement(text)
    pinned = [version for name, version in PINS if name == canonicalize_name(requirement.name)]
    assert pinned
    assert all(version in requirement.specifier for version in pinned)
    assert lowest_pin(text).startswith(f"{requirement.name}==")


def test_the_lowest_pin_is_the_lower_bound() -> None:
    assert lowest_pin("trio>=0.30,<1") == "trio==0.30"
    with pytest.raises(ValueError, match="lower bounds"):
        lowest_pin("trio")
