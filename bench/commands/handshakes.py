"""``bench handshakes``: what a TLS handshake costs a node, also one that leads to nothing, and what stays of it."""

from __future__ import annotations

import socket
import ssl
from contextlib import suppress
from pathlib import Path
from typing import Any

import psutil  # type: ignore[import-untyped]  # psutil ships no types
import trio

import replog
from bench.child_process import cpu_s
from bench.partial_results import exit_code, keep_found
from bench.progress import progress
from bench.replog_system import ReplogCluster, ReplogTls
from bench.report.result_file import result_file
from bench.report.tables import print_facts
from bench.run_options import Count, RunOptions
from bench.systems import LOOPBACK

_ROUND = 1_000
"""Handshakes between two looks at the node."""
_DEADLINE_S = 10.0


def handshakes(
    *,
    count: Count = 10_000,
    options: RunOptions = RunOptions(),  # noqa: B008 - frozen
) -> int:
    """Count a node's CPU time for a handshake, and its memory, while strangers without a certificate come and go.

    Parameters
    ----------
    count
        Strangers. As many clients with a certificate come before them, up to a thousand, each with one question.
    """
    facts: list[dict[str, Any]] = []
    failures: list[str] = []
    with options.data_folder() as folder:
        with progress("handshakes", 2) as step, keep_found(facts, failures):
            trio.run(_measure, folder, count, step, facts)
        with result_file(
            "handshakes",
            results=options.results,
            data=folder,
            settings=options.settings(count=count),
            facts=facts,
            failures=failures,
            systems={ReplogTls.name: ReplogTls().about()},
        ):
            print_facts(facts, is_json=options.as_json)
    return exit_code(failures)


async def _measure(folder: Path, count: int, step: Any, facts: list[dict[str, Any]]) -> None:
    async with ReplogTls().running(folder, [LOOPBACK]) as cluster:
        name = await cluster.leader()
        endpoint, pid = cluster.endpoint(name), cluster.servers[name]
        step("clients with a certificate")
        facts.append(await _one_row("accepted", pid, min(count, _ROUND), lambda: _ask(cluster, endpoint)))
        step("strangers without")
        host, _, port = endpoint.rpartition(":")
        context = _context_of_a_stranger()

        async def knock() -> None:
            await trio.to_thread.run_sync(_knock, host, int(port), context)

        for _ in range(max(1, count // _ROUND)):
            facts.append(await _one_row("refused", pid, min(count, _ROUND), knock))


async def _one_row(label: str, pid: int, count: int, meet: Any) -> dict[str, Any]:
    before_s = cpu_s(pid)
    for _ in range(count):
        await meet()
    return {
        "handshakes": label,
        "count": count,
        "node_cpu_ms": round(1000 * (cpu_s(pid) - before_s) / count, 2),
        "node_rss_mib": round(psutil.Process(pid).memory_info().rss / 2**20, 1),
    }


async def _ask(cluster: ReplogCluster, endpoint: str) -> None:
    await replog.ask_status(endpoint, timeout=_DEADLINE_S, tls=cluster.tls)


def _context_of_a_stranger() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


def _knock(host: str, port: int, context: ssl.SSLContext) -> None:
    """With TLS 1.3 a client learns only when it reads that it was refused."""
    with (
        suppress(OSError),
        socket.create_connection((host, port), _DEADLINE_S) as sock,
        context.wrap_socket(sock) as stranger,
    ):
        stranger.recv(1)
