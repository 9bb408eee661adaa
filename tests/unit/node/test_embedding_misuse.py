"""Invalid arguments to the embedding functions are rejected at the call, by name."""

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import structlog
import structlog.testing
import trio

import replog
from replog.node.monitoring.event_loop_stalls import EventLoopStalls
from replog.process.resource_limits import LOG_LINES_LOST, losses
from tests.ports import reserved_ports

from .machines import Ledger

MEMBERS = {"n1": "127.0.0.1:7101"}


@pytest.fixture
def config(tmp_path: Path) -> replog.ReplicaConfig:
    """Return the configuration of a single-node cluster whose directory is formatted."""
    (port,) = reserved_ports(1)
    members = {"n1": f"127.0.0.1:{port}"}
    replog.format_directory(tmp_path / "n1", node="n1", members=members, cluster="test")
    return replog.ReplicaConfig(data_dir=str(tmp_path / "n1"), members=members)


@pytest.mark.slow
@pytest.mark.parametrize("run", [replog.open_replica, replog.run_replica])
@pytest.mark.parametrize(
    ("machine", "said"),
    [
        (Ledger, r"machine must be an instance, not the class Ledger; pass Ledger\(\)"),
        ("shop_sm:Shop", "machine must be an instance of a replog.StateMachine subclass, not 'shop_sm:Shop'"),
        (None, "not None"),
    ],
)
async def test_a_non_state_machine_argument_raises_type_error(
    run: Any, machine: Any, said: str, config: replog.ReplicaConfig
) -> None:
    """Anything but a ``StateMachine`` instance raises ``TypeError``, because it would fail every command."""
    with pytest.raises(TypeError, match=said):
        await entered(run(config, machine))


@pytest.mark.slow
async def test_a_replica_rejects_calls_from_another_thread_or_after_close(config: replog.ReplicaConfig) -> None:
    """An embedded replica rejects calls from another thread, and calls after it was closed.

    Such a call could start a driver turn in the middle of another turn, which stops the node.
    """
    async with replog.open_replica(config, Ledger()) as replica:

        async def ask() -> None:
            await replica.query(b"a", consistency="stale")

        for elsewhere in (lambda: trio.run(ask), lambda: asyncio.run(ask()), replica.status):
            with pytest.raises(RuntimeError, match=r"replog\.blocking"):
                await trio.to_thread.run_sync(elsewhere)
        await replica.submit(b"a")
    with pytest.raises(replog.Unavailable, match="was closed"):
        await ask()
    with pytest.raises(replog.Unavailable, match="was closed"):
        replica.status()


@pytest.mark.parametrize("config", [{"data_dir": "x"}, b"replica.toml", None])
async def test_an_invalid_config_raises_a_type_error_that_names_load_config(config: Any) -> None:
    """The ``TypeError`` for an invalid config points to ``load_config``."""
    with pytest.raises(TypeError, match=r"replog.load_config\(path\) reads a file"):
        await entered(replog.open_replica(config, Ledger()))


async def entered(opened: Any) -> None:
    if hasattr(opened, "__aenter__"):
        async with opened:
            pass
    else:
        await opened


def test_run_replica_under_asyncio_points_to_open_replica(config: replog.ReplicaConfig) -> None:
    with pytest.raises(RuntimeError, match=r"must run under trio\..* replog\.open_replica"):
        asyncio.run(replog.run_replica(config, Ledger()))


@pytest.mark.parametrize(
    ("setting", "said"),
    [
        ({"members": ["127.0.0.1:7101"]}, "members must map nodes to addresses"),
        ({"members": {"m1": "127.0.0.1:7101"}}, "members: 'm1' is not a node id; write n1, n2"),
        ({"members": {b"n1": "127.0.0.1:7101"}}, "members: b'n1' is not a node name"),
        ({"members": {"n1": 7101}}, "members: the address of 'n1' must be a .host:port. string, not 7101"),
        ({"members": {"n1": ("127.0.0.1", 7101)}}, "must be a .host:port. string"),
        ({"members": {"n1": "127.0.0.1:7101", 1: "127.0.0.1:7102"}}, "members: n1 is named twice"),
        ({"members": {}}, "is not formatted"),
        ({"data_dir": None}, "data_dir must be a str or a pathlib.Path, not None"),
        ({"data_dir": b"data"}, "data_dir must be a str or a pathlib.Path"),
        ({"data_dir": ""}, "data_dir must be a str or a pathlib.Path"),
        ({"bind": 7101}, "bind must be a str, not 7101"),
        ({"state_machine": Ledger}, "state_machine must be a str"),
        ({"paxos": {"window_slots": 3}}, r"paxos must be a PaxosOptions, not a dict"),
        ({"node": None}, "node must be a NodeOptions"),
    ],
)
def test_an_invalid_setting_is_rejected_by_name(setting: dict[str, Any], said: str) -> None:
    """``ReplicaConfig`` rejects each invalid setting with an error that names it."""
    with pytest.raises((TypeError, ValueError), match=said):
        replog.ReplicaConfig(**{"data_dir": "data", "members": MEMBERS, **setting})


def test_config_accepts_str_or_path_and_node_names_or_ids() -> None:
    """A ``str`` or ``Path`` directory, and node names or node ids, give equal configurations."""
    as_text = replog.ReplicaConfig(data_dir="data", members=MEMBERS)
    assert as_text == replog.ReplicaConfig(data_dir=Path("data"), members={replog.NodeId(1): MEMBERS["n1"]})


def test_an_address_is_converted_to_a_plain_str() -> None:
    """An address is converted to a plain ``str``.

    TOML and YAML parsers return ``str`` subclasses. The encoder rejects those, so the node could send no handshake.
    """
    own = type("Own", (str,), {})(MEMBERS["n1"])
    (address,) = replog.ReplicaConfig(data_dir="data", members={"n1": own}).members.values()
    assert type(address) is str


@pytest.mark.parametrize(
    "wrong", [{"members": "n1"}, {"members": b"n1"}, {"members": None}, {"members": []}, {"cluster": b"test"},
              {"cluster": " "}, {"node": "one"}, {"node": None}],
)  # fmt: skip
def test_format_directory_rejects_invalid_names_before_creating_anything(tmp_path: Path, wrong: dict[str, Any]) -> None:
    """``format_directory`` rejects invalid names before it creates anything."""
    with pytest.raises(replog.ConfigError, match=next(iter(wrong)) + "|is not a node id|not among the members"):
        replog.format_directory(tmp_path / "n1", **{"node": "n1", "members": ["n1"], "cluster": "test", **wrong})
    assert not (tmp_path / "n1").exists()


@pytest.mark.parametrize("entry", [None, b"entry", 7])
def test_decode_entry_accepts_only_a_log_entry(entry: Any) -> None:
    """``decode_entry`` accepts only a ``LogEntry`` as ``follow`` yields it, not raw bytes."""
    with pytest.raises(TypeError, match=r"entry must be a replog.LogEntry"):
        replog.decode_entry(entry)


def test_load_config_accepts_a_str_path(tmp_path: Path) -> None:
    """``load_config`` accepts the path as a ``str``."""
    (tmp_path / "replica.toml").write_text('data_dir = "data"\nmembers = {n1 = "127.0.0.1:7101"}\n')
    assert replog.load_config(str(tmp_path / "replica.toml")).data_dir == tmp_path / "data"


# --- logging ---


@pytest.fixture
def lines() -> Iterator[list[structlog.types.EventDict]]:
    """Capture the log events of a program that binds no context variables of its own."""
    with structlog.testing.capture_logs() as captured:
        yield captured  # type: ignore[misc]


@pytest.mark.slow
async def test_every_log_event_of_an_embedded_replica_names_its_node(
    tmp_path: Path, lines: list[dict[str, Any]]
) -> None:
    """Every log event of an embedded replica names its node, including election, connection and shutdown events."""
    members = dict(zip(("n1", "n2"), (f"127.0.0.1:{port}" for port in reserved_ports(2)), strict=True))
    for node in members:
        replog.format_directory(tmp_path / node, node=node, members=members, cluster="test")
    first, second = (replog.ReplicaConfig(data_dir=tmp_path / node, members=members) for node in members)
    async with replog.open_replica(first, Ledger()) as one, replog.open_replica(second, Ledger()):
        await one.submit(b"a", timeout=20.0)
    assert {"became_leader", "peer_connected", "stopped"} <= {line["event"] for line in lines}
    assert {line.get("node") for line in lines} == {"n1", "n2"}
    assert len({line["node"] for line in lines if line["event"] == "peer_connected"}) == 2


@pytest.mark.slow
async def test_a_replica_survives_logging_errors(config: replog.ReplicaConfig) -> None:
    """A replica survives a logging configuration that raises, for example on a broken pipe, and counts lost lines."""

    def fail(*_: object) -> Any:
        raise BrokenPipeError

    before, lost = structlog.get_config(), losses[LOG_LINES_LOST]
    structlog.configure(processors=[fail])
    try:
        async with replog.open_replica(config, Ledger()) as replica:
            async with replog.connect(list(config.members.values())) as client:
                await client.submit(b"a")
            await replica.submit(b"a")
    finally:
        structlog.configure(**before)
    assert losses[LOG_LINES_LOST] > lost


@pytest.mark.slow
async def test_a_slow_driver_turn_logs_a_warning(
    config: replog.ReplicaConfig, lines: list[dict[str, Any]], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node logs a warning with its name for a slow turn. The threshold is 0 here, so every turn is slow."""
    monkeypatch.setattr("replog.node.monitoring.event_loop_stalls.LONG_S", 0.0)
    monkeypatch.setattr("replog.node.server.LONG_TURN_S", 0.0)
    async with replog.open_replica(config, Ledger()) as replica:
        await replica.submit(b"a")
    said = [line for line in lines if line["event"] == "turn_took_long"]
    assert [(line["node"], line["log_level"]) for line in said[:1]] == [("n1", "warning")]


def test_slow_turn_warnings_are_rate_limited(lines: list[dict[str, Any]]) -> None:
    """Slow-turn warnings are rate-limited so that they cannot fill the disk. Each reports the number suppressed."""
    turns = EventLoopStalls(structlog.get_logger())
    for began_s in range(25):
        turns.on_turn(0.5, float(began_s), began_s)
    assert [(line["applied_through"], line["untold"]) for line in lines] == [(0, 0), (10, 9), (20, 9)]
    assert lines[0]["seconds"] == 0.5
    turns.on_turn(12.0, 25.0, 25)  # a far longer turn, such as a disk stall, is logged at once
    turns.on_turn(12.0, 37.5, 26)
    assert [(line["seconds"], line["untold"]) for line in lines[3:]] == [(12.0, 4), (12.0, 0)]


@pytest.mark.slow
async def test_a_data_directory_is_opened_with_the_environment(config, tmp_path, monkeypatch):
    async with replog.open_replica(str(config.data_dir), Ledger()) as replica:
        assert replica.status().node == "n1"
    with pytest.raises(replog.ConfigError, match="is not formatted"):
        replog.open_replica(tmp_path / "n2", Ledger())
    for name in ("REPLOG_BIND", "REPLOG_CONFIG"):
        monkeypatch.setenv(name, name.lower())
        with pytest.raises(replog.ConfigError, match=name.lower()):
            replog.open_replica(config.data_dir, Ledger())


@pytest.mark.parametrize("opener", ["connect", "open_replica"])
def test_a_call_outside_the_block_names_async_with(config, opener):
    context = replog.connect(["127.0.0.1:1"]) if opener == "connect" else replog.open_replica(config, Ledger())
    with pytest.raises(AttributeError, match="async with"):
        context.call()


class Guarded(replog.Service):
    locks = replog.recipes.Locks()


async def test_hold_names_an_invalid_timeout_and_an_unreachable_cluster(config, autojump_clock):
    async with replog.connect(list(config.members.values())) as client:
        with pytest.raises(TypeError, match="timeout must be"):
            Guarded.locks.hold(client, "a", timeout=None)
        with pytest.raises(TimeoutError, match="last request failed") as raised:
            async with Guarded.locks.hold(client, "a", timeout=1):
                pass
        assert isinstance(raised.value.__cause__, replog.OutcomeUnknown)
