"""Every exception from a command becomes one exit code and one message.

These tests start processes. The others are in ``tests/unit/cli_kit/test_runner.py``.
"""

import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import pytest

from replog.cli.kit import ExitCode


@pytest.mark.slow
def test_help_lists_every_command_without_importing_it() -> None:
    """``replog --help`` stays fast, because it imports neither the event loop nor the storage libraries."""
    heavy = "{'trio', 'lmdb', 'msgspec', 'cattrs', 'structlog'}"
    script = (
        "import sys; from replog.cli.app import build_app; from replog.cli.kit import run;"
        "run(build_app(), ['--help']);"
        f"loaded = {heavy} & set(sys.modules); assert not loaded, loaded"
    )
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    for word in ("dev", "init", "serve", "status", "leader", "log", "inspect", "verify", "config", "sim"):
        (line,) = [line for line in done.stdout.splitlines() if f" {word} " in line[:15]]
        assert len(line.split()) >= 5, f"{word} is not explained: {line}"


@pytest.mark.slow
def test_the_help_of_status_loads_neither_the_client_nor_an_event_loop() -> None:
    heavy = "{'trio', 'asyncio', 'anyio', 'lmdb', 'msgspec', 'cattrs', 'structlog', 'replog.client'}"
    script = (
        "import sys; from replog.cli.app import command; assert command(['status', '--help']) == 0;"
        f"loaded = {heavy} & set(sys.modules); assert not loaded, loaded"
    )
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("module", "words", "extra"),
    [
        ("replog.cli.app", ["gateway"], "web"),
        ("replog.cli.app", ["cert", "ca", "ca", "--cluster=test"], "tls"),
        ("shop_sm.cli.app", ["serve"], "web"),
        ("shop_sm.cli.app", ["dev"], "web"),
    ],
)
def test_a_command_names_the_extra_that_it_lacks(module: str, words: list[str], extra: str, tmp_path: Path) -> None:
    """Only a new process shows an import of the extra at the top of a module, which would fail before the check."""
    missing = ["argon2", "cryptography", "itsdangerous", "jinja2", "starlette", "uvicorn"]
    script = (
        f"import sys; sys.modules.update(dict.fromkeys({missing}));"
        f"from {module} import command; sys.exit(command({words}))"
    )
    done = subprocess.run(
        [sys.executable, "-c", script], capture_output=True, text=True, check=False, cwd=tmp_path, timeout=120
    )
    assert (done.returncode, f"pip install 'replog[{extra}]'" in done.stderr) == (2, True), done.stderr


@pytest.mark.slow
def test_a_closed_pipe_exits_with_141_and_no_message() -> None:
    """A closed pipe, as in ``replog log tail | head``, exits with 141 and prints nothing on stderr."""
    script = (
        "import sys; from replog.cli.kit import new_app, run\n"
        "app = new_app('flood', 'Prints a lot.')\n"
        "@app.command\n"
        "def lines():\n"
        "    for number in range(200000): print(number)\n"
        "sys.exit(run(app, ['lines']))"
    )
    with subprocess.Popen(
        [sys.executable, "-c", script], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as child:
        assert child.stdout is not None
        assert child.stderr is not None
        child.stdout.readline()
        child.stdout.close()
        assert child.stderr.read() == ""
        assert child.wait(timeout=120) == 141


@pytest.mark.slow
@pytest.mark.parametrize(
    ("program", "module"),
    [
        *((program, module) for program in ("replog", "shop_sm", "bench") for module in ("trio", "json", "cyclopts")),
        ("replog", "typing"),
        ("replog", "msgspec"),
    ],
)
def test_the_working_directory_does_not_shadow_installed_modules(program: str, module: str, tmp_path: Path) -> None:
    """``python -m`` puts the working directory first on ``sys.path``. The command moves it to the end."""
    (tmp_path / f"{module}.py").write_text("raise SystemExit(99)")
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(path for path in sys.path if path)}
    done = subprocess.run(
        [sys.executable, "-m", program, "--help"], cwd=tmp_path, env=environment, capture_output=True, text=True
    )
    assert (done.returncode, done.stderr) == (ExitCode.OK, "")


@pytest.mark.slow
def test_a_module_only_in_the_working_directory_is_found(tmp_path: Path) -> None:
    """The working directory is still searched for a module that exists nowhere else."""
    (tmp_path / "counter.py").write_text("raise SystemExit(99)")
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(path for path in sys.path if path)}
    words = ("sim", "--seeds", "0:1", "--state-machine", "counter:Counter")
    done = subprocess.run([sys.executable, "-m", "replog", *words], cwd=tmp_path, env=environment, capture_output=True)
    assert done.returncode != ExitCode.OK
    assert b"SystemExit: 99" in done.stderr


INTERRUPTED = {
    "while it is loaded": "{ctrl_c}\ndef command(tokens): return 0",
    "while it ends": "import atexit\natexit.register(lambda: {ctrl_c})\ndef command(tokens): return 0",
}


@pytest.mark.parametrize("when", INTERRUPTED)
def test_ctrl_c_during_import_or_at_exit_prints_no_traceback(tmp_path: Path, when: str) -> None:
    """Ctrl-C during import or at exit prints no traceback, because no work is in progress."""
    text = INTERRUPTED[when].format(ctrl_c="__import__('os').kill(__import__('os').getpid(), 2)")
    ended = _run_probe(tmp_path, text)
    assert (ended.returncode, ended.stderr) == (-signal.SIGINT, "")


APART = ["unshare", "--user", "--map-root-user", "--pid", "--fork"]


@pytest.mark.skipif(subprocess.run([*APART, "true"], capture_output=True).returncode != 0, reason="needs unshare")
def test_pid_1_exits_on_sigterm_during_import(tmp_path: Path) -> None:
    """PID 1 exits on SIGTERM during import. A container runtime sends it once, then SIGKILL after ten seconds."""
    text = "import os\nassert os.getpid() == 1\nos.kill(1, 15)\ndef command(tokens): return 0"
    ended = _run_probe(tmp_path, text, before=APART)
    assert (ended.returncode, ended.stderr) == (128 + signal.SIGTERM, "")


def test_sighup_without_a_terminal_is_ignored_during_import(tmp_path: Path) -> None:
    """Without a terminal, SIGHUP means "reload". A starting command ignores it, since it reads its files anyway."""
    text = "import os\nos.kill(os.getpid(), 1)\ndef command(tokens): return 7"
    assert _run_probe(tmp_path, text, before=["setsid"]).returncode == 7


@pytest.mark.slow
def test_ctrl_c_during_a_command_raises_keyboard_interrupt(tmp_path: Path) -> None:
    """While a command runs, Ctrl-C raises ``KeyboardInterrupt``, which the command may handle."""
    text = """
import os
from replog.cli.kit.runner import run
def app(tokens):
    try: os.kill(os.getpid(), 2)
    except KeyboardInterrupt: return 7
def command(tokens): return run(app, tokens)
"""
    assert _run_probe(tmp_path, text).returncode == 7


@pytest.mark.slow
def test_a_second_ctrl_c_does_not_change_the_message_or_exit_code(tmp_path: Path) -> None:
    """A second Ctrl-C while the first is being reported does not change the message or the exit code."""
    text = """
import os
from replog.cli.kit import runner
told = runner.print_note
def app(tokens): raise KeyboardInterrupt
def note(*parts): os.kill(os.getpid(), 2); told(*parts)
def command(tokens): runner.print_note = note; return runner.run(app, tokens)
"""
    ended = _run_probe(tmp_path, text)
    assert (ended.returncode, ended.stderr) == (130, "stopped: interrupted\n")


def _run_probe(folder: Path, text: str, *, before: Sequence[str] = ()) -> subprocess.CompletedProcess[str]:
    (folder / "probe.py").write_text(text)
    start = "from replog.command_start import run_command; run_command('probe')"
    return subprocess.run(
        [*before, sys.executable, "-c", start], cwd=folder, capture_output=True, text=True, timeout=60
    )
