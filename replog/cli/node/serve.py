"""``replog serve``: one replica in the foreground, until a signal or a failure ends it.

Its log goes to stderr. SIGTERM, Ctrl-C and a closed terminal stop it in order: it hands over leadership, flushes and
ends with 0. A second Ctrl-C or SIGTERM does not wait for that; nothing acknowledged is lost either way. A hangup that
comes from no terminal makes it read its certificates again.
"""

from __future__ import annotations

import sys
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

from cyclopts import Parameter

from replog.cli.support.machine_loader import configured_machine
from replog.cli_kit.exit_codes import ExitCode
from replog.cli_kit.log_sink import log_through_sink
from replog.cli_kit.logging_setup import configure_logging
from replog.cli_kit.options import LogFormatOption, LogLevelOption, WholeNumber
from replog.cli_kit.runner import cause_of, is_trouble, next_step, settle_in, trouble_of, write_no_core_dumps
from replog.command_start import end_at_once
from replog.errors import ConfigError, ReplogError, StorageError

if TYPE_CHECKING:
    from replog import StateMachine
    from replog.node.recording.recorder import Recorder
    from replog.node.server import Node
    from replog.node.settings import ReplicaConfig

RECORD_BYTES_MAX = 64 * 2**20


def serve(
    *,
    config: Annotated[Path, Parameter(metavar="FILE", env_var="REPLOG_CONFIG")],
    data_dir: Annotated[Path | None, Parameter(metavar="DIR")] = None,
    bind: Annotated[str | None, Parameter(metavar="HOST:PORT")] = None,
    state_machine: Annotated[str | None, Parameter(metavar="MODULE:CLASS")] = None,
    insecure: Annotated[bool, Parameter(negative=(), show_default=False)] = False,
    log_level: LogLevelOption = "info",
    log_format: LogFormatOption = "auto",
    record: Annotated[Path | None, Parameter(metavar="FILE")] = None,
    record_contents: Annotated[bool, Parameter(negative=(), show_default=False)] = False,
    record_bytes_max: WholeNumber = RECORD_BYTES_MAX,
) -> None:
    """Run one replica until SIGTERM, Ctrl-C or the end of its terminal, which stop it cleanly.

    Where there is no terminal SIGHUP makes it read its certificates again, and never stops it.

    Flags win over REPLOG_... variables, and these over the configuration file.

    Parameters
    ----------
    config
        TOML file with the settings; `replog config check` explains it.
    data_dir
        Its data directory, formatted once by `replog init`.
    bind
        Where to listen, if that is not the node's own address among the members.
    state_machine
        What it runs.
    insecure
        Listen beyond this machine without TLS: whoever reaches the port may do anything. For networks of your own.
    record
        Write down this life of the node, so that `replog sim --replay-record` can live it again; costs speed.
    record_contents
        Write down what clients say and are told, too; zeros stand for it otherwise.
    record_bytes_max
        Room for the record: half for the beginning of the life, half for its newest turns.
    """
    from replog.config import load_config
    from replog.process.host import dedicate_process

    write_no_core_dumps()
    dedicate_process()
    log_through_sink()
    flags = {"data_dir": data_dir, "bind": bind, "state_machine": state_machine, "insecure": insecure or None}
    settings = load_config(config, flags)
    if record_contents and record is None:
        raise ConfigError("--record-contents says what --record FILE writes; give both.")
    recorder = _recorder(record, record_bytes_max, is_with_contents=record_contents)
    machine = configured_machine(config, settings.state_machine)
    is_log_json = configure_logging(log_level, log_format, **_facts(settings))
    sys.setswitchinterval(settings.node.switch_interval_s)
    run_until_signal(settings, machine, recorder, is_log_json=is_log_json)


def _recorder(path: Path | None, bytes_max: int, *, is_with_contents: bool) -> Recorder | None:
    """It opens its file only when the node has its directory to itself."""
    from replog.node.recording.recorder import Recorder

    return None if path is None else Recorder(path, bytes_max=bytes_max, is_with_contents=is_with_contents)


def _facts(settings: ReplicaConfig) -> dict[str, object]:
    """What goes on every log line: which node speaks, as far as its directory says that."""
    from replog.paxos.ballot import node_name
    from replog.storage.datadir.layout import IDENTITY_FILE, read_identity

    try:
        is_formatted = (settings.data_dir / IDENTITY_FILE).is_file()
        identity = read_identity(settings.data_dir) if is_formatted else None
    except (OSError, StorageError):  # opening it says so
        identity = None
    return {"node": node_name(identity.node)} if identity else {}


def run_until_signal(
    settings: ReplicaConfig, machine: StateMachine, recorder: Recorder | None = None, *, is_log_json: bool = False
) -> None:
    """Run the replica; a failure is logged, since who reads the log may see nothing else, and raised.

    Parameters
    ----------
    is_log_json: a program reads the log, so a failure is not told once more in words: only the exit code is raised.
    """
    import trio

    try:
        trio.run(_run, settings, machine, recorder)
    except BaseException as error:
        cause = cause_of(error)
        if isinstance(cause, KeyboardInterrupt | SystemExit):
            raise
        if isinstance(cause, ReplogError) and cause.may_pass:
            cause.exit_code = ExitCode.UNREACHABLE  # so that a supervisor starts it again
        code = _log_failure(cause, error)
        if is_log_json:
            raise SystemExit(code) from error
        raise


def _log_failure(cause: BaseException, error: BaseException) -> int:
    """Returns the exit code."""
    import structlog

    facts: dict[str, object]
    if isinstance(cause, ReplogError):
        facts, code = {"reason": str(cause), "next": next_step(cause)}, cause.exit_code
    elif is_trouble(cause):
        reason, step, code = trouble_of(cause)
        facts = {"reason": reason, "next": step}
    else:
        facts, code = {"exc_info": error}, ExitCode.BUG
    structlog.get_logger(__name__).error("failed", kind=type(cause).__name__, **facts, exit_code=int(code))
    return int(code)


async def _run(settings: ReplicaConfig, machine: StateMachine, recorder: Recorder | None) -> None:
    import structlog
    import trio

    from replog.cli_kit.signals import stopped_by_signals
    from replog.embedding import run_replica

    nodes: list[Node] = []

    def read_again() -> None:
        if settings.tls.mode == "off":
            reason = "without [tls] there are no certificates to read again; SIGTERM stops a node"
            structlog.get_logger(__name__).info("hangup_ignored", reason=reason)
        for node in nodes:
            node.certificates.look_now()

    def on_stop(name: str) -> None:
        structlog.get_logger(__name__).info("stopping", signal=name)

    with stopped_by_signals(on_stop=on_stop, next_one=end_at_once, on_hangup=read_again):
        async with trio.open_nursery() as nursery:
            node = await nursery.start(partial(run_replica, settings, machine, recorder=recorder))
            nodes.append(node)
            structlog.get_logger(__name__).info(
                "serving",
                address=node.address,
                cluster=node.identity.cluster.hex(),
                state_machine=settings.state_machine,
            )
            settle_in()
