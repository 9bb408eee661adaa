"""Chart captions that state the machine, the software versions and the measurement method."""

from typing import Any

from bench.python_build import Build
from bench.report.system_info import one_line

from .style import SYSTEM_TITLES

type Result = dict[str, Any]


def machine_line(result: Result) -> str:
    """Return the caption line with the machine, the Python build and the version of each system."""
    versions = dict.fromkeys(
        f"{_product(name)} {_short(about['version'])}" for name, about in result["systems"].items()
    )
    return " · ".join(filter(None, (one_line(result["machine"]), interpreter_line(result), ", ".join(versions))))


def _product(system: str) -> str:
    """Return a system's product name without its variant, such as ``NATS`` for ``nats-always``."""
    return SYSTEM_TITLES.get(system, system).split(",")[0].removesuffix(" 3.5")


def durability_line(result: Result) -> str:
    """Return the caption line that states each system's durability guarantee."""
    return f"Durability at reply: {_grouped(result, 'durability')}"


def asked_line(result: Result) -> str:
    """Return the caption line that states which servers each system's clients connect to."""
    return f"Clients connect to: {_grouped(result, 'asked')}"


def _grouped(result: Result, key: str) -> str:
    """Group the systems by their value for ``key``: ``etcd / ZooKeeper: fsync on a quorum before the answer``."""
    groups: dict[str, list[str]] = {}
    for name, about in result["systems"].items():
        groups.setdefault(about.get(key, "not recorded"), []).append(SYSTEM_TITLES.get(name, name))
    return "; ".join(f"{' / '.join(names)}: {text}" for text, names in groups.items())


def interpreter_line(result: Result) -> str:
    """Return the Python version of the run, and whether it was built with profile-guided optimization."""
    build = result.get("interpreter")
    return Build(**build).words if build else f"Python {result['versions']['python']}, its build not recorded"


def _short(version: str) -> str:
    """Strip the Debian revision and any build suffix from a version string."""
    return version.split("-")[0].split("+")[0]


def rounds_line(result: Result, *more: str) -> str:
    """Return the caption line with the number and length of the rounds, and how they are aggregated."""
    count = result["settings"]["rounds"]
    seconds = f"{result['settings']['seconds']:g} s"
    if count == 1:
        return " · ".join([f"one round of {seconds}", *more])
    return " · ".join([f"{count} rounds of {seconds}: rates and CPU are medians, latencies are pooled", *more])
