"""schemathesis generates requests from the OpenAPI description and checks the responses against it."""

import json
import subprocess
import sys
import urllib.request

import pytest
import trio

from replog import local_cluster
from shop_sm import ShopClient
from shop_sm.web.services.demo_catalogue import load_demo_catalogue
from shop_sm.web.services.retrying_client import RetryingShop

from .processes import Shopper, web_processes

pytestmark = pytest.mark.processes

LEFT_OUT = ("log_out", "log_in", "sign_up")
"""``log_out`` would end the shared session. The other two compute a slow password hash and are rate-limited."""

CHECKS_LEFT_OUT = "ignored_auth,positive_data_acceptance"
"""Most operations need no token. JSON Schema counts 250.0 as an integer, but the API refuses it as an amount."""


@pytest.mark.web
async def test_responses_match_the_openapi_document() -> None:
    """Statuses, content types, headers and refusals match the OpenAPI document, and there is no server error."""
    pytest.importorskip("schemathesis", reason="schemathesis is not installed: `make web` brings it")
    async with local_cluster(replicas=1, state_machine="shop_sm:Shop") as cluster, cluster.client() as log:
        await load_demo_catalogue(RetryingShop(log))
        with web_processes(cluster, 1) as web:
            await trio.to_thread.run_sync(Shopper(web.port).get, "/")
            url = f"http://127.0.0.1:{web.port}"
            token = await trio.to_thread.run_sync(sign_up, url)
            done = await trio.to_thread.run_sync(run_schemathesis, url, token)
        assert done.returncode == 0, done.stdout[-6_000:]
        assert (await ShopClient(log).totals()).product_count


def sign_up(url: str) -> str:
    body = json.dumps({"name": "Ann", "password": "correct horse"}).encode()
    request = urllib.request.Request(f"{url}/api/customers", body, {"content-type": "application/json"})
    with urllib.request.urlopen(request) as answer:
        token: str = json.load(answer)["token"]
    return token


def run_schemathesis(url: str, token: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "schemathesis.cli", "run", f"{url}/api/openapi.json", "--no-color"]
    command += ["-H", f"Authorization: Bearer {token}", "--phases", "coverage,fuzzing", "--max-time", "40"]
    command += ["--exclude-checks", CHECKS_LEFT_OUT, "--warnings", "off", "--seed", "1"]
    for name in LEFT_OUT:
        command += ["--exclude-operation-id", name]
    return subprocess.run(command, capture_output=True, text=True, check=False)
