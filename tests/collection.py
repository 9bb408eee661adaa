"""A pytest plugin that shortens the collection, which every xdist worker repeats."""

import gc
import random
import re
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import strategies
from hypothesis.internal.constants_ast import constants_from_module

from replog.cli.kit.runner import GARBAGE_OBJECTS

_ALL_SLOW = re.compile(r"^pytestmark = \[?(pytest\.mark\.\w+, )*pytest\.mark\.slow\b", re.MULTILINE)


def _worker(config: pytest.Config) -> str:
    return getattr(config, "workerinput", {}).get("workerid", "")


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_setupnodes() -> None:
    """Build the Unicode tables in hypothesis's cache before the workers start, so that each need not build them."""
    strategies.text().validate()


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Iterator[None]:
    """Collect without the garbage collector, and then run it as rarely as a node does."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.set_threshold(GARBAGE_OBJECTS)
        gc.enable()


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Do not import a file whose tests are all slow, if the run excludes slow tests."""
    is_excluded = "not slow" in config.option.markexpr.split(" and ") and " or " not in config.option.markexpr
    if is_excluded and collection_path.match("test_*.py") and _ALL_SLOW.search(collection_path.read_text()):
        return True
    return None


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector) -> Iterator[None]:
    """Let each worker visit the files in its own order, so that it finds most of them compiled by another worker."""
    report = yield
    if isinstance(collector, pytest.Directory) and (worker := _worker(collector.config)):
        random.Random(worker).shuffle(report.result)
    return report


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Restore the one order that xdist requires of all workers."""
    if worker := _worker(config):
        items.sort(key=lambda item: item.path.parts)
        _cache_hypothesis_constants(worker)


def _cache_hypothesis_constants(worker: str) -> None:
    """Parse the imported modules for hypothesis in this worker's own order, so that the workers share that work."""
    modules = [module for name, module in sys.modules.copy().items() if name.startswith(("replog.", "shop_sm."))]
    random.Random(worker).shuffle(modules)
    for module in modules:
        constants_from_module(module)
