"""Starts Python programs by forking a server that has already imported replog.

A fresh interpreter spends about a second on imports, which is most of what a command or a short-lived node costs. The
forked process is still a real child of the caller, with its own arguments, environment, streams, signals and exit code.
The server forks twice, and the caller adopts the orphan as a subreaper (``PR_SET_CHILD_SUBREAPER``). Only Linux has
that call, so other systems get a fresh interpreter.

Start a fresh interpreter for a test of imports, early signals, inherited limits, file descriptors or the
interpreter's teardown.
"""

import atexit
import ctypes
import gc
import itertools
import json
import os
import pkgutil
import runpy
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from importlib import import_module
from pathlib import Path

_LIBRARIES = ("anyio._backends._trio", "rich.markdown", "rich.table", "structlog")
_PACKAGES = ("replog", "shop_sm")
_LEFT_OUT = ("replog.gateway", "replog.operations.pki", "replog.pytest_plugin", "replog.sim", "shop_sm.web")
"""Few commands need these packages, and every fork would pay for their memory."""
_MACHINES = (
    "shop_sm",
    "ledger",
    "catalog",
    "tests.system.processes.account_machines",
    "tests.system.processes.ledger_machine",
    "tests.system.processes.ticket_service",
    "tests.unit.node.machines",
)
"""The server imports these modules when a node first needs them."""
_STARTUP_VARIABLES = ("PYTHON", "LANG", "LC_", "LD_", "TZ", "TMPDIR", "COVERAGE", "IMITATED_SYSTEM")
"""An interpreter reads the variables with these prefixes when it starts, so each set of values has its own server."""
_NODE_SERVERS = 3
"""Nodes take turns among this many servers, so that the replicas of a cluster have different hash seeds."""
_PR_SET_PDEATHSIG, _PR_SET_CHILD_SUBREAPER = 1, 36
_CLONE_NEWNET = 0x40000000
_SIGKILL = 9
"""The imitation of Windows removes ``signal.SIGKILL``."""
_REQUEST_BYTES_MAX = 2**17

_execute_fresh = subprocess.Popen._execute_child
_Server = tuple[subprocess.Popen[bytes], socket.socket]
_servers: dict[object, _Server] = {}
_lock = threading.Lock()
_nodes_started = itertools.count()


class _FreshPopen(subprocess.Popen):
    _execute_child = _execute_fresh


class ForkedPopen(subprocess.Popen):
    """A ``Popen`` of ``python [-P] -m MODULE ...`` or ``python -P SCRIPT ...``. Other commands start as usual.

    The command may follow ``ip netns exec NAME``. It then gets that network, but not the files in ``/etc/netns``.
    """

    def _execute_child(self, args, executable, preexec_fn, close_fds, pass_fds, cwd, env, *rest, own_paths=()):
        """Start the child. It adds ``own_paths``, which are entries of ``PYTHONPATH``, to the server's import path."""
        _startupinfo, _flags, shell, *pipes = rest[:9]
        _restore_signals, gid, gids, uid, umask, has_session, group = rest[9:]
        words = [] if shell or isinstance(args, str | bytes | os.PathLike) else [os.fsdecode(word) for word in args]
        network, words = _split_network(words)
        streams = [number if one < 0 else one for number, one in enumerate((pipes[0], pipes[3], pipes[5]))]
        variables = dict(os.environ if env is None else env)
        is_safe_path = words[1:2] == ["-P"]
        program = words[1 + is_safe_path :]
        folder = os.path.abspath(cwd or ".")
        request = json.dumps([program, is_safe_path, folder, variables, has_session, group, network, own_paths])
        # The only ``preexec_fn`` that a forked process can imitate is the one that ends it with its parent.
        has_hook = preexec_fn and not preexec_fn.__qualname__.startswith("parent_death_hook")
        if (
            sys.platform != "linux"
            or not program
            or not (program[0] == "-m" or (is_safe_path and not program[0].startswith("-")))
            or any((executable, has_hook, pass_fds, gid, gids, uid, umask >= 0, *map(os.isatty, streams)))
            or len(request) > _REQUEST_BYTES_MAX
        ):
            return _execute_fresh(self, args, executable, preexec_fn, close_fds, pass_fds, cwd, env, *rest)
        turn = next(_nodes_started) % _NODE_SERVERS if "serve" in program and "PYTHONHASHSEED" not in variables else 0
        if own_paths:
            shared = [path for path in variables.pop("PYTHONPATH").split(os.pathsep) if path not in own_paths]
            variables |= {"PYTHONPATH": os.pathsep.join(shared)} if shared else {}
        with _lock:
            self.pid = _adopt(_server(words[0], variables, turn), request, streams)
        self._child_created = True
        return self._close_pipe_fds(*pipes)


@contextmanager
def forking_commands(temporary_folder: Path) -> Iterator[None]:
    """Fork every ``python -m replog`` and ``python -m shop_sm`` that starts during the block, whoever starts it.

    The entries of ``PYTHONPATH`` in ``temporary_folder`` need no server of their own, because the child adds them. If
    one of them could replace a module that the server has imported, the command is not forked.
    """

    def execute(self, args, *rest):
        words = [word for word in args if word != "-P"] if isinstance(args, list | tuple) else []
        is_ours = _split_network(words)[1][:3] in ([sys.executable, "-m", package] for package in _PACKAGES)
        paths = (rest[5] or os.environ).get("PYTHONPATH", "").split(os.pathsep)
        own_paths = [path for path in paths if str(temporary_folder) in path]
        if is_ours and not any(map(_may_shadow_server, own_paths)):
            return ForkedPopen._execute_child(self, args, *rest, own_paths=own_paths)
        return _execute_fresh(self, args, *rest)

    subprocess.Popen._execute_child = execute
    try:
        yield
    finally:
        subprocess.Popen._execute_child = _execute_fresh


def _split_network(words: list[str]) -> tuple[str, list[str]]:
    """Return the namespace that ``ip netns exec`` names, or "" for another command, and the command that it runs."""
    return (words[3], words[4:]) if words[:3] == ["ip", "netns", "exec"] else ("", words)


def _may_shadow_server(path: str) -> bool:
    """Return whether an entry of the import path may have its own version of a module that the server imports."""
    imported = {name.partition(".")[0] for name in (*_LIBRARIES, *_PACKAGES, *_MACHINES, "sitecustomize")}
    return not os.path.isdir(path) or any(name.partition(".")[0] in imported for name in os.listdir(path))


def run_forked(
    arguments: Sequence[object],
    *,
    python: object = sys.executable,
    cwd: object = None,
    env: Mapping[str, str] | None = None,
    input: bytes = b"",
    timeout_s: int = 240,
) -> subprocess.CompletedProcess[bytes]:
    """Run the equivalent of ``python -P ARGUMENTS``, which are ``-m MODULE ...`` or ``SCRIPT ...``.

    A program that is still running after ``timeout_s`` is killed, and has the return code ``-SIGALRM``.
    """
    words = [*map(str, arguments)]
    with tempfile.TemporaryFile() as stdin, tempfile.TemporaryFile() as stdout, tempfile.TemporaryFile() as stderr:
        os.pwrite(stdin.fileno(), input, 0)
        streams = {"stdin": stdin, "stdout": stdout, "stderr": stderr}
        with ForkedPopen([str(python), "-P", *words], cwd=cwd, env=env, **streams) as process:
            try:
                code = process.wait(timeout_s)
            except subprocess.TimeoutExpired:
                code = -signal.SIGALRM
            finally:
                process.kill()
        stdout.seek(0)
        stderr.seek(0)
        return subprocess.CompletedProcess(words, code, stdout.read(), stderr.read())


def _server(python: str, variables: Mapping[str, str], turn: int) -> _Server:
    """Return the server for an interpreter and its environment, and start it if needed."""
    startup = frozenset(item for item in variables.items() if item[0].startswith(_STARTUP_VARIABLES))
    key = (python, startup, turn, os.readlink("/proc/thread-self/ns/net"))
    if key in _servers and _servers[key][1].fileno() < 0:
        _stop(_servers.pop(key))
    if key not in _servers:
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs:
            command = [python, "-P", __file__, str(theirs.fileno())]
            # A child keeps the server's stream objects, which must not believe that they can seek.
            pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE) | {"pass_fds": [theirs.fileno()]}
            _servers[key] = _FreshPopen(command, cwd="/", env=variables, process_group=0, **pipes), ours
    return _servers[key]


def _adopt(server: _Server, request: str, streams: list[int]) -> int:
    """Have the server fork a process, and return its id once it is a child of this one."""
    process, connection = server
    _prctl(_PR_SET_CHILD_SUBREAPER, 1)
    try:
        socket.send_fds(connection, [request.encode()], streams)
        with suppress(ConnectionResetError, ValueError):
            return int(connection.recv(32))
        raise RuntimeError(f"the fork server ended: {process.communicate()[1].decode()}")
    except BaseException:  # such as the timeout of a test; the next caller must not get this answer
        connection.close()
        raise
    finally:
        _prctl(_PR_SET_CHILD_SUBREAPER, 0)


def _prctl(option: int, value: int) -> None:
    assert ctypes.CDLL(None).prctl(option, ctypes.c_ulong(value), 0, 0, 0) == 0


def _stop(server: _Server) -> None:
    process, connection = server
    connection.close()
    with process:
        process.kill()


def stop_servers() -> None:
    """Stop the servers. A server also ends by itself when the process that started it does."""
    while _servers:
        _stop(_servers.popitem()[1])


def _import_all(package: str) -> None:
    for found in pkgutil.iter_modules(import_module(package).__path__, f"{package}."):
        if not found.name.endswith(".__main__") and found.name not in _LEFT_OUT:
            with suppress(ModuleNotFoundError):  # the environment of another Python lacks the extras
                (_import_all if found.ispkg else import_module)(found.name)


def _import_packages() -> None:
    for name in _PACKAGES:
        _import_all(name)
    library = sys.modules["replog"]
    if not callable(library.local_cluster):  # in the first release, importing this module hides its function
        library.local_cluster = library.local_cluster.local_cluster


def _prepare_node(program: list[str], folder: str) -> None:
    """Import the state machine that a node's configuration file names, if it is one of ``_MACHINES``."""
    with suppress(Exception):  # the node will report it
        path = Path(folder, program[program.index("--config") + 1])
        config = path.read_text() if path.is_file() else ""  # reading a pipe or a device would block the server
        module = import_module("tomllib").loads(config).get("state_machine", "").partition(":")[0]
        if module in _MACHINES:
            import_module(module)


def _serve(connection: socket.socket) -> None:
    gc.disable()
    exit_codes: list[int] = []
    atexit.register(_exit_without_teardown, exit_codes)  # the first handler runs last
    for name in _LIBRARIES:
        import_module(name)
    if "IMITATED_SYSTEM" not in os.environ:  # otherwise each child must show that its own imports work on that system
        _import_packages()
    caller_group = os.getpgid(os.getppid())
    while True:
        request, streams, _, _ = socket.recv_fds(connection, _REQUEST_BYTES_MAX, 3)
        if not request:
            return
        program, is_safe_path, folder, variables, has_session, group, network, own_paths = json.loads(request)
        if "serve" in program:
            _prepare_node(program, folder)
        elif program[1:2] == ["catalog"]:  # the compatibility suite's workload takes long to define its services
            import_module("catalog")
        gc.freeze()  # a child's collector would otherwise touch, and so copy, every page of the server
        if (child := _fork_orphan(has_session, caller_group if group < 0 else group)) == 0:
            connection.close()
            sys.path[:0] = own_paths
            try:
                _run_as_main(program, is_safe_path, folder, variables, streams, network)
                sys.exit()
            except SystemExit as end:
                if isinstance(end.code, int | None):
                    exit_codes.append(end.code or 0)
                raise
        connection.send(b"%d" % child)
        for stream in streams:
            os.close(stream)


def _exit_without_teardown(exit_codes: list[int]) -> None:
    """End a child after its threads and exit handlers. Freeing its objects would copy every page of the server."""
    if exit_codes:
        with suppress(OSError, ValueError):  # the teardown deals with a stream that is broken or closed
            sys.stdout.flush()
            sys.stderr.flush()
            os._exit(exit_codes[0])


def _fork_orphan(has_session: bool, group: int) -> int:
    """Fork twice. Return 0 in the orphan. Return its id in the server, once it is adopted and in its process group."""
    reader, writer = os.pipe()
    if middle := os.fork():
        os.close(writer)
        os.waitpid(middle, 0)
        with open(reader, "rb") as answer:
            return int(answer.read())
    middle = os.getpid()
    if os.fork():
        os._exit(0)
    while os.getppid() == middle:
        time.sleep(0.001)
    _prctl(_PR_SET_PDEATHSIG, _SIGKILL)
    if has_session:
        os.setsid()
    else:
        os.setpgid(0, group)
    os.close(reader)
    with open(writer, "wb") as answer:
        answer.write(b"%d" % os.getpid())
    return 0


def _run_as_main(
    program: list[str], is_safe_path: bool, folder: str, variables: dict[str, str], streams: list[int], network: str
) -> None:
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    if network:
        with open(f"/run/netns/{network}") as namespace:
            assert ctypes.CDLL(None).setns(namespace.fileno(), _CLONE_NEWNET) == 0
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(variables)
    if not is_safe_path:
        sys.path.append(folder)  # where the commands move it
    if change_times := sys.modules.get("replog.apply.deploys.loaded_code.change_times"):
        time.sleep(0.02)  # as in a fresh interpreter, a file that the test has just written is older than its import
        change_times.IMPORT_TIMES.note()
    gc.enable()
    sys.orig_argv[1:] = ["-P"] * is_safe_path + program  # a stuck node restarts with these
    if program[0] == "-m":
        sys.argv[:] = program[1:]
        runpy.run_module(program[1], run_name="__main__", alter_sys=True)
    else:
        sys.argv[:] = program
        runpy.run_path(program[0], run_name="__main__")


if __name__ == "__main__":
    # A failing server closes its socket first. Only then does the caller read the traceback, which can fill a pipe.
    with socket.socket(fileno=int(sys.argv[1])) as caller:
        _serve(caller)
else:
    atexit.register(stop_servers)
