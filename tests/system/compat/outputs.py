"""Run the commands of a source tree, and describe their JSON output, its metrics and its HTTP routes."""

import http.client
import json
import re
import shlex
from contextlib import closing
from pathlib import Path
from typing import Any

from .cluster import WAIT_S_MAX, Cluster
from .interface import Interface, json_keys
from .releases import Tree

WHILE_RUNNING = """
shop_sm product put tea --name Tea --price 2.50
shop_sm product put mug --name Mug --price 9
shop_sm stock adjust tea 100 --reference delivery-1
shop_sm customer add ann --name Ann
shop_sm order place o-1 --customer ann tea=2
shop_sm order pay o-1
shop_sm order ship o-1
shop_sm order deliver o-1
shop_sm order return o-1 tea=1 --reference parcel-1
shop_sm order place o-2 --customer ann tea=1
shop_sm order pay o-2
shop_sm order cancel o-2
shop_sm order refund o-2 --amount 2.50
shop_sm order place o-3 --customer ann mug=1  # fails
shop_sm order show unknown  # fails
shop_sm order show o-1
shop_sm order list --customer ann
shop_sm order expire
shop_sm product withdraw mug
shop_sm product show tea
shop_sm product list
shop_sm stock low 1000
shop_sm customer show ann
shop_sm totals
shop_sm totals --by-day
shop_sm audit
replog submit --hex 920b01
replog query --hex 9108
replog status
replog log tail --from 1
replog leader transfer {follower}
replog member list
replog member wait n2
replog member remove n3 --dry-run
replog backup create backups
replog debug bundle bundle.tar.gz
shop_sm load
"""
AFTER_STOP = """
replog inspect n1 --slots 1:100
replog verify n1
replog verify missing  # fails
replog status  # fails
replog config check n1.toml
replog backup inspect {backup}
replog backup verify backups
replog backup prune backups --keep 7d --dry-run
replog restore {backup} restored --member n1=127.0.0.1:7101
replog recover survey n1
replog cert ca certs --cluster compat
replog cert node certs n1
replog cert client certs admin
replog cert list certs
replog cert check certs
replog cert renew certs
replog sim --seeds 0:1 --jobs 1 {shop}
bench steady --clients 4 --connections 2 {short}
bench throughput --clients 4 --connections 2 --value-bytes 175 --replicas 1 --batches 4 {short}
bench latency --rates 200 --connections 2 {short}
bench reads --clients 4 --connections 2 {short}
bench storage --records 1 --changed 100 {short}
bench codec --commands 4 {short}
"""
"""Command lines, to which ``--json`` is appended. A tree runs those whose command it has."""

ADMIN_ROUTES = (
    "/", "/page.css", "/page.js", "/charts.js", "/icon.svg", "/metrics", "/livez", "/livez?verbose", "/readyz",
    "/readyz?strict", "/status.json", "/history.json",
)  # fmt: skip
_VARIABLE_KEYS = re.compile(
    r"\.(faults|findings|events|links|unreachable|slow|slowest|open_slots)(\.|\[)|\.counters\.link_|\.answers_ms\."
    r"|(replog status`|bundle\.tar\.gz`|/status\.json) \S*\.(gaps|next_steps|silent)\["
)
"""Keys that depend on what happened during a run.

For example, a link counter appears with its first event, and a status has advice only if it meets a stalled node.
"""


def describe_outputs(tree: Tree, interface: Interface, folder: Path) -> Interface:
    """Run a shop on three nodes and describe what the commands print. ``interface`` lists the tree's commands."""
    found: dict[str, Any] = {}
    with Cluster(folder, "shop", 3) as cluster:
        values = {
            "shop": "--state-machine shop_sm:Shop",
            "short": "--rounds 1 --seconds 1 --warmup 0.1 --results results --data .",
        }

        def run_all(script: str) -> None:
            for line in script.strip().splitlines():
                words = shlex.split(line.format_map(values), comments=True)
                command = _command_of(words, interface)
                if command is None:
                    continue
                if f"flag {command} --endpoints" in interface and command != "replog cert check":
                    words += ["--endpoints", cluster.endpoints]
                exit_codes = (2, 3, 4, 5) if line.endswith("# fails") else (0,)
                output = tree.run("-m", *words, "--json", exit_codes=exit_codes, cwd=folder)
                label = " ".join(word for word in line.split() if not word.startswith("{"))
                found.update(json_keys(f"`{label}`", _json_values(output)))

        found |= json_keys("`replog init`", cluster.init(tree))
        admin_address = cluster.reserve_address()
        cluster.settings = "[paxos]\nelection_rounds = 30\n"  # `replog status` fails during an election
        cluster.start(tree, admin_address=admin_address)
        values["follower"] = "n2" if cluster.status(tree)["leader"] == "n1" else "n1"
        run_all(WHILE_RUNNING)
        cluster.wait_until_healthy(tree)
        found |= _describe_admin_listener(admin_address)
        cluster.stop()
        values["backup"] = str(next(folder.glob("backups/*.backup"), ""))
        run_all(AFTER_STOP)
    return {item: properties for item, properties in found.items() if not _VARIABLE_KEYS.search(item)}


def _command_of(words: list[str], interface: Interface) -> str | None:
    """Return the command that ``words`` invoke, or None if the tree lacks it."""
    for command in (" ".join(words[:2]), " ".join(words[:3])):
        if f"flag {command} --json" in interface:
            return command
    return None


def _json_values(output: str) -> list[Any]:
    """Parse one JSON document, or one on each line."""
    try:
        return [json.loads(output)]
    except json.JSONDecodeError:
        return [json.loads(line) for line in output.splitlines()]


def _describe_admin_listener(address: str) -> Interface:
    found: dict[str, Any] = {}
    for route in ADMIN_ROUTES:
        with closing(http.client.HTTPConnection(address, timeout=WAIT_S_MAX)) as connection:
            connection.request("GET", route)
            response = connection.getresponse()
            body = response.read().decode()
        if response.status != 404:
            found[f"route admin GET {route}"] = {}
        if route == "/status.json":
            found |= json_keys(route, json.loads(body))
        if route == "/metrics":
            for name, kind in re.findall(r"^# TYPE (\S+) (\S+)$", body, re.MULTILINE):
                found[f"metric {name}"] = {"value": kind}
    return found
