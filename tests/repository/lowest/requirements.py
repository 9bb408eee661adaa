"""Reads the requirements that pyproject.toml declares."""

import tomllib

from packaging.requirements import Requirement

from tests.repository.imports import ROOT

_PYPROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
CORE: list[str] = _PYPROJECT["project"]["dependencies"]
EXTRAS: dict[str, list[str]] = _PYPROJECT["project"]["optional-dependencies"]
GROUPS: dict[str, list[str]] = _PYPROJECT["dependency-groups"]
ALL_EXTRAS = [requirement for extra in EXTRAS.values() for requirement in extra]


def lowest_pin(text: str) -> str:
    """Return a requirement for exactly the lowest version that ``text`` allows.

    Raises:
        ValueError: The requirement does not have exactly one ``>=`` bound.
    """
    requirement = Requirement(text)
    bounds = [specifier.version for specifier in requirement.specifier if specifier.operator == ">="]
    if len(bounds) != 1:
        raise ValueError(f"{text!r} has {len(bounds)} lower bounds; give it exactly one, written with >=")
    marker = f"; {requirement.marker}" if requirement.marker else ""
    return f"{requirement.name}=={bounds[0]}{marker}"
