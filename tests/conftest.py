"""Options of the whole test run."""

from collections.abc import Iterator

import hypothesis
import pytest
from hypothesis.internal.conjecture import junkdrawer

from tests import collection, fork_server, isolation, loop_clock, pickled_reports, ports, shards
from tests.system.faults.required_tests import pytest_runtest_logreport, pytest_sessionfinish, pytest_terminal_summary

__all__ = ["pytest_addoption", "pytest_runtest_logreport", "pytest_sessionfinish", "pytest_terminal_summary"]

FORKED = tuple(
    f"tests/{start}"
    for start in (
        "repository/monitoring/",
        "system/admin_http/",
        "system/backup/",
        "system/bench/test_kept_shop.py",
        "system/cli/cluster/",
        "system/cli/data/",
        "system/cli/node/test_start.py",
        "system/cli/test_bench.py",
        "system/cli/test_completion.py",
        "system/client/",
        "system/http_gateway/",
        "system/log_format_3/",
        "system/platforms/test_windows.py",
        "system/power_cut/test_random_results.py",
        "system/processes/test_activation.py",
        "system/processes/test_blocking_client.py",
        "system/processes/test_dead_links.py",
        "system/processes/test_deploys.py",
        "system/processes/test_faults.py",
        "system/processes/test_full_restarts.py",
        "system/processes/test_log.py",
        "system/processes/test_member",
        "system/processes/test_partitions.py",
        "system/processes/test_random_results.py",
        "system/processes/test_reformatted_majority.py",
        "system/processes/test_schema_check.py",
        "system/processes/test_service",
        "system/processes/test_slow_queries.py",
        "system/processes/test_tables.py",
        "system/processes/test_tls.py",
        "system/processes/test_watch.py",
        "system/processes/test_worker_pool.py",
        "system/shop_sm/test_processes.py",
        "system/storage/test_erasure.py",
        "system/web/test_watch.py",
    )
)
"""These tests are not about how a process starts, so their nodes and commands come from ``fork_server``."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--rewrite", action="store_true", help="write down what each scenario tells as what it should tell"
    )
    parser.addoption("--shard-files", action="store_true", help="with -n, let only one worker import each test file")


def pytest_configure(config: pytest.Config) -> None:
    """Make the run independent of its caller and of the machine's speed. Each xdist worker calls this too."""
    isolation.reset_signals(is_worker=hasattr(config, "workerinput"))
    isolation.reset_environment()
    config.pluginmanager.register(collection)
    config.pluginmanager.register(pickled_reports)
    if config.option.shard_files:
        shards.configure(config, FORKED)
    hypothesis.settings.register_profile(
        "untimed", hypothesis.settings(), deadline=None, suppress_health_check=[hypothesis.HealthCheck.too_slow]
    )
    hypothesis.settings.load_profile("untimed")
    # Keep hypothesis from timing the garbage collector. Its callback would stay for all later tests, and it fails in
    # a collection at the recursion limit. Under a profile hook, that crashes the interpreter.
    junkdrawer._gc_initialized = True


def pytest_collection_finish() -> None:
    isolation.fix_hypothesis_constants()


@pytest.fixture(autouse=True, scope="module")
def _isolated_file() -> None:
    """Start each file as if it ran alone, whichever files its worker has run before."""
    isolation.reset_signals(is_worker=False)  # a node that has run in this process leaves SIGHUP ignored
    isolation.reset_logging()
    isolation.freeze_heap()


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Run every async test on a ``LoopClock``. pytest-trio has marked them by now and obeys the first marker."""
    for item in items:
        if item.get_closest_marker("trio"):
            item.add_marker(pytest.mark.trio(run=loop_clock.run), append=False)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Iterator[None]:
    """Fork the nodes and commands of the tests in ``FORKED``, including those that their fixtures start."""
    if not item.nodeid.startswith(FORKED):
        return (yield)
    with fork_server.forking_commands(item.config._tmp_path_factory.getbasetemp()):
        return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown() -> Iterator[None]:
    """Release the test's ports after its fixtures have stopped their servers."""
    with ports.CURRENT_TEST:
        return (yield)
