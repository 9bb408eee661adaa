"""The Markdown tables of ``docs/reference/performance.md``, made from the result files of ``bench sitting``."""

import statistics
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

from bench.commands.apps import title_of
from bench.commands.quick import TITLES

from .tables import milliseconds, number

type Result = Mapping[str, Any]
"""The content of a result file, or one of its rows."""
type Rows = Iterator[Sequence[str]]
"""The headings of a table, and then its rows."""

_ONE_BY_ONE = "PostgreSQL, one transaction for each order"
_BATCHED = "PostgreSQL, batched, with lines as arrays"
_ORDERS = {
    "orders-256": (_ONE_BY_ONE, "256 callers"),
    "orders-64-clients": (_ONE_BY_ONE, "64 clients"),
    "orders-1": (_ONE_BY_ONE, "1 caller"),
    "orders-256-batched": (_BATCHED, "256 callers"),
    "orders-1-arrays": (_BATCHED, "1 caller"),
}
_PEERS = {
    "postgresql": "PostgreSQL",
    "etcd": "etcd",
    "etcd35": "etcd 3.5",
    "pysyncobj": "PySyncObj, in memory only",
    "nats-always": "NATS JetStream, `sync_interval: always`",
}
_LOG_RATES = {
    "append-64": "Appends a second, 64 callers",
    "readers-100": "The same beside 100 remote readers",
    "extend": "Records a second with `extend`, or an atomic batch",
    "catch-up": "Records a second for a reader that catches up",
}
_REGIONS = {
    "catch-up": "A voter 70 ms away, on a half-used link, is current after a burst of 10 MB",
    "snapshot": "A new member 180 ms away installs 80 MB",
    "reads": "Concurrent linearizable reads beside the leader, with 70 ms between the voters",
}


def page_tables(results: Mapping[str, Result]) -> dict[str, list[str]]:
    """Return the lines of each table whose steps are all in ``results``, by the heading of its section."""
    tables = {}
    for title, (rows, *steps) in _TABLES.items():
        if all(step in results for step in steps):
            headings, *body = (f"| {' | '.join(row)} |".replace("  ", " ") for row in rows(*map(results.get, steps)))
            tables[title] = [headings, "|---" * (headings.count("|") - 1) + "|", *body]
    return tables


def ratio_text(value: float, interval: Sequence[float]) -> str:
    """Format a ratio and its confidence interval. It is "level" if 1 lies strictly inside the interval."""
    low, high = interval
    bounds = (f"{bound:.4f}" if round(bound, 2) == 1 else f"{bound:.2f}" for bound in interval)
    verdict = ", level" if low < 1 < high else ""
    return "{:.2f}{} ({}\N{EN DASH}{})".format(value, verdict, *bounds)


def _ratio(row: Result, key: str) -> str:
    return ratio_text(row[key], row[f"{key}_interval"])


def _find(rows: Iterable[Result], **wanted: object) -> Result:
    """Return the last row with these values. Of several loads on replog, that one has the most connections."""
    matching = [row for row in rows if all(row.get(key) == value for key, value in wanted.items())]
    return matching[-1]


def _callers(count: int) -> str:
    return f"{count} callers" if count > 1 else f"{count} caller"


def _run(*results: Result) -> Rows:
    first = results[0]
    machine = results[0]["machine"]
    versions = {name: about["version"] for result in results for name, about in result["systems"].items()}
    first_words = {name: title.split(",")[0].split()[0] for name, title in _PEERS.items()}
    peers = (f"{word} {versions[name]}" for name, word in first_words.items() if name in versions)
    yield "", ""
    yield "Version", f"Commit `{first['versions']['git_commit'][:8]}`, in one sitting on {first['taken_at'][:10]}"
    yield (
        "Machine",
        f"{machine['cores']} cores of {machine['cpu']}, {machine['memory_gib']:.0f} GiB, {machine['file_system']}",
    )
    interpreter = first["interpreter"]
    build = " with PGO" if interpreter["is_profile_guided"] else ""
    yield "Python", interpreter["python"] + build
    yield "Peers", "; ".join(peers)


def _quick(result: Result) -> Rows:
    yield "Load", "Callers", "Commands a second", "p50 ms", "p99 ms", "Commands a slot", "Longest pause, ms"
    for fact in result["facts"]:
        rate = number(fact["rate_per_s"])
        latencies = map(milliseconds, (fact["p50_ms"], fact["p99_ms"]))
        pause = number(fact["longest_pause_ms"]) if fact["load"] == "kill" else ""
        yield TITLES[fact["load"]], str(fact["callers"]), rate, *latencies, number(fact["commands_per_slot"], 1), pause


def _application_cells(row: Result) -> list[str]:
    """Return replog's rate, the other system's rate and their ratio, from a row of ``bench apps``."""
    rates = dict(row["ops_per_s"])
    return [number(rates.pop("replog")), *map(number, rates.values()), _ratio(row, "ours_ops_ratio")]


def _compared(result: Result) -> Rows:
    """Yield the peer, the callers, both rates and their ratio, for each comparison of ``bench compare``."""
    for row in sorted(result["ratios"], key=lambda row: (row["system"], -row["clients"])):
        both = (_find(result["summaries"], system=name, clients=row["clients"]) for name in ("replog", row["system"]))
        rates = (number(each["ops_per_s"]) for each in both)
        yield _PEERS[row["system"]], _callers(row["clients"]), *rates, _ratio(row, "ours_ops_ratio")


def _log_summaries(result: Result, name: str) -> list[Result]:
    return [_find(result["summaries"], system=system, label=name) for system in ("this", "nats-always")]


def _log_cells(result: Result, name: str) -> list[str]:
    rates = (number(each["ops_per_s"]) for each in _log_summaries(result, name))
    return [*rates, _ratio(_find(result["ratios"], row=name), "rate_ratio")]


def _writes(orders: Result, grown: Result, puts: Result, appends: Result) -> Rows:
    yield "Work", "Compared with", "Load", "replog's rate", "The other's", "Ratio"
    for work, prefix in (("Typed orders", "typed-"), ("Shop orders", "")):
        for name, titles in _ORDERS.items():
            yield work, *titles, *_application_cells(_find(orders["ratios"], row=prefix + name))
    yield "Shop orders after a million earlier ones", _BATCHED, _callers(256), *_application_cells(grown["ratios"][0])
    for row in _compared(puts):
        yield "Raw 175-byte writes", *row
    for count in (256, 1):
        yield "Appends to a log", _PEERS["nats-always"], _callers(count), *_log_cells(appends, f"append-{count}")


def _order_cpu(orders: Result) -> Rows:
    yield "CPU \N{MICRO SIGN}s for each order", "Load", "Leader", "Busier follower", "Client"
    for work, prefix in (("Typed orders", "typed-"), ("Shop orders", "")):
        for name in ("orders-256", "orders-64-clients", "orders-1"):
            _, load = _ORDERS[name]
            cpu_us = _find(orders["ratios"], row=prefix + name)["cpu_us_per_op"]["replog"]
            leader_us, follower_us, _ = cpu_us["servers"]
            yield work, load, *map(number, (leader_us, follower_us, cpu_us["client"]))


def _grown(result: Result) -> Rows:
    yield f"At {result['facts'][0]['arrivals_per_s']:,.0f} random arrivals a second", "p50 ms", "p99 ms"
    for fact in result["facts"]:
        title = _PEERS.get(fact["system"], fact["system"])
        yield title, milliseconds(fact["p50_ms"]), milliseconds(fact["p99_ms"])


def _failover(result: Result) -> Rows:
    def gaps(system: str, kind: str) -> str:
        found = [fact["gap_ms"] for fact in result["facts"] if (fact["system"], fact["kind"]) == (system, kind)]
        return f"{statistics.median(found):,.0f} ({min(found):,.0f}\N{EN DASH}{max(found):,.0f})" if found else ""

    yield "Fault at the leader", "replog", "etcd"
    for kind, title in {"kill": "`kill -9`", "stop": "`SIGSTOP`", "partition": "Network partition"}.items():
        yield title, gaps("replog", kind), gaps("etcd", kind)


def _applications(result: Result) -> Rows:
    yield (
        "Operations a second",
        "Compared with",
        "replog",
        "The other",
        "Ratio",
        "CPU \N{MICRO SIGN}s in replog's busiest node",
    )
    for row in result["ratios"]:
        peer = "PostgreSQL" if "postgresql" in row["ops_per_s"] else "etcd"
        cpu_us = row["cpu_us_per_op"]["replog"]["servers"][0]
        yield title_of(row["row"]), peer, *_application_cells(row), number(cpu_us)


def _reads(result: Result) -> Rows:
    yield "Compared with", "Load", "replog's reads a second", "The other's", "Ratio"
    yield from _compared(result)


def _log(result: Result) -> Rows:
    yield "Work", "replog", "NATS", "Ratio"
    for name, title in _LOG_RATES.items():
        yield title, *_log_cells(result, name)
    for count, readers in ((1, "1 reader"), (100, "100 readers")):
        row = _find(result["ratios"], row=f"delivery-{count}")
        times = (f"{milliseconds(each['p50_ms'])} ms" for each in _log_summaries(result, row["row"]))
        speed_interval = sorted(1 / bound for bound in row["p50_ratio_interval"])
        speed = ratio_text(1 / row["p50_ratio"], speed_interval)
        yield f"Median time from an append to {readers}", *times, speed


def _gateway(result: Result) -> Rows:
    rates = {(fact["system"], fact["load"]): number(fact["requests_per_s"]) for fact in result["facts"]}
    yield "Requests a second", "`replog gateway`", "etcd's JSON gateway"
    for load in ("put", "put with a key", "get"):
        yield load, rates["replog", load], rates.get(("etcd", load), "")


def _regions(result: Result) -> Rows:
    yield "Seconds until", "replog", "etcd"
    for name, title in _REGIONS.items():
        yield title, *(f"{_find(result['facts'], row=name, system=each)['seconds']:.3g}" for each in ("this", "etcd"))


def _replacement(result: Result) -> Rows:
    yield "Orders a second meanwhile", "Seconds until the new node runs", "Until it votes", "Failed calls"
    for fact in result["facts"]:
        yield (
            number(fact.get("meanwhile_per_s", 0)),
            *(str(fact.get(key, "")) for key in ("starts_s", "votes_s", "errors")),
        )


def _index_builds(*results: Result) -> Rows:
    yield "Rows", "The index is", "Seconds until it is ready", "Slowest other call, ms"
    for result in results:
        for fact in result["facts"]:
            yield number(fact["rows"]), fact["index"], str(fact["build_s"]), number(fact["max_ms"])


def _migration(migration: Result, loading: Result) -> Rows:
    migrated = migration["facts"][0]
    loaded = loading["facts"][0]
    yield "Work", "Seconds", "Slowest call meanwhile, ms"
    yield (
        "Try and convert every row, and rebuild a unique index",
        number(migrated["migration_s"]),
        number(migrated["max_ms"]),
    )
    yield "Check and import the rows from CSV", number(loaded["seconds"]), number(loaded["slowest_call_ms"])


def _busy_host(result: Result) -> Rows:
    idle_ms, busy_ms, speed = (
        statistics.median(fact[key] for fact in result["facts"])
        for key in ("idle_p50_ms", "busy_p50_ms", "thread_speed")
    )
    yield "p50 with an idle host", "p50 beside a computing thread", "That thread's share of its usual speed"
    yield f"{milliseconds(idle_ms)} ms", f"{milliseconds(busy_ms)} ms", f"{speed:.2f}"


def _workloads(result: Result) -> Rows:
    usual, *others = result["summaries"]
    yield "Load", "Rate against puts of 175 bytes on 3 replicas"
    for each in others:
        yield each["label"], f"{each['ops_per_s'] / usual['ops_per_s']:.2f}"


def _flushes(result: Result) -> Rows:
    yield "Random keys in a flush", "KB written per key", "MB of memory kept", "MB of live pages", "MB of the file"
    for fact in (fact for fact in result["facts"] if "live_mb" in fact):
        sizes = (number(fact[key]) for key in ("memory_mb", "live_mb", "file_mb"))
        yield number(fact["changed_keys"]), number(fact["written_bytes_a_key"] / 1000, 1), *sizes


_TABLES: dict[str, tuple[Callable[..., Rows], *tuple[str, ...]]] = {
    "The run": (_run, "orders", "puts", "appends", "reads"),
    "Shop orders and raw puts": (_quick, "quick"),
    "Writes against other systems": (_writes, "orders", "grown", "puts", "appends"),
    "CPU time of an order": (_order_cpu, "orders"),
    "A grown shop": (_grown, "grown"),
    "Failover": (_failover, "failover"),
    "Applications": (_applications, "applications"),
    "Reads against etcd": (_reads, "reads"),
    "The log recipe": (_log, "log"),
    "HTTP gateway": (_gateway, "gateway"),
    "Between regions": (_regions, "regions"),
    "Replacing a node": (_replacement, "replacement"),
    "Migrations and imports": (_migration, "migration", "import"),
    "Index builds": (_index_builds, "index", "large-index"),
    "In a busy program": (_busy_host, "busy-host"),
    "Workloads": (_workloads, "workloads"),
    "Flushes of a large state": (_flushes, "flushes"),
}
"""For each section: the function that makes its table, and the steps whose results are that function's arguments."""
