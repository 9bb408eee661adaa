"""tooz's own tests, unmodified, against etcd and against three gateways. ``make etcd-example`` runs this."""

import subprocess
from collections import Counter
from pathlib import Path
from xml.etree import ElementTree

import pytest

from .servers import ENVIRONMENT, ROOT, Endpoint, running_etcd, running_gateways

MODULES = ["tooz.tests.test_coordination", "tooz.tests.test_partitioner"]
"""Every module that takes its server from ``TOOZ_TEST_URL``. The others use mocks, other drivers or no server."""


def outcomes_on(name: str, endpoint: Endpoint, folder: Path) -> dict[str, str]:
    """Run the suite, and return each test's outcome."""
    report = folder / f"{name}.xml"
    environment = {**ENVIRONMENT, "TOOZ_TEST_URL": f"etcd3+{endpoint.url}", "TMPDIR": str(folder)}
    command = [str(ROOT / ".venv/tooz/bin/python"), "-m", "pytest", "-q", "-p", "no:cacheprovider"]
    command += [f"--junit-xml={report}", "--pyargs", *MODULES]
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, timeout=900)
    assert done.returncode in (0, 1), done.stdout + done.stderr
    outcomes = {
        f"{case.get('classname')}.{case.get('name')}": next((child.tag for child in case), "passed")
        for case in ElementTree.parse(report).iter("testcase")
    }
    counts = ", ".join(f"{count} {outcome}" for outcome, count in Counter(outcomes.values()).most_common())
    print(f"\ntooz on {name}: {counts}", done.stdout if done.returncode else "", end="")
    return outcomes


@pytest.mark.timeout(2000)
def test_every_test_that_passes_on_etcd_passes_on_the_gateway(tmp_path: Path) -> None:
    with running_etcd(tmp_path) as etcd:
        name = f"etcd {etcd.send('/version', method='GET')[1]['etcdserver']}"
        expected = {test for test, outcome in outcomes_on(name, etcd, tmp_path).items() if outcome == "passed"}
    assert len(expected) > 50, "the suite has hardly run on etcd"
    with running_gateways(tmp_path) as gateways:
        # tooz takes one address. A follower has to forward commands and to confirm its reads with the leader.
        follower = min(gateways.endpoints.keys() - {gateways.leader()})
        outcomes = outcomes_on("the gateway", gateways.endpoints[follower], tmp_path)
    assert not {test for test in expected if outcomes.get(test) != "passed"}
