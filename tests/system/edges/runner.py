"""Run a row of the edge-case matrix in a temporary directory, and check its exit code and output."""

import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping
from pathlib import Path

import attrs

from replog.cli.kit import ExitCode
from replog.storage.datadir.create import format_directory
from tests.fork_server import run_forked

from .rows import Row

MODULES = {"replog": "replog", "shop": "shop_sm", "bench": "bench"}
TIMEOUT_S = 300
_CONTROL = re.compile("[\x00-\x09\x0b-\x1f\x7f-\x9f\u202a-\u202e]")
_CODES = frozenset(ExitCode) - {ExitCode.BUG}
_SENTENCE = re.compile('^ *"?(error|refused|problem|stopped|next|not audited|damaged)|"event": "failed"', re.MULTILINE)


@attrs.frozen
class RowResult:
    """The result of a row. ``fault`` describes the failure, and is empty if the row passed."""

    row: Row
    code: int
    sentence: str
    fault: str
    took_s: float = 0.0


def template(folder: Path) -> Path:
    """Create the shared fixtures: a formatted data directory, its configuration, and some malformed files."""
    format_directory(folder / "good", node="n1", members=["n1"], cluster="edges")
    settings = 'members = {n1 = "127.0.0.1:7101"}\nstate_machine = "shop_sm:Shop"\n'
    (folder / "good.toml").write_text(f'data_dir = "{folder}/good"\n{settings}')
    (folder / "beside.toml").write_text(f'data_dir = "d"\n{settings}')
    (folder / "file").write_text("x\n")
    (folder / "bom").write_bytes(b"\xef\xbb\xbfdata_dir = 'd'\n00001 1 19970101 1 11.77\n00002 2 19970101 x\n")
    (folder / "utf16").write_bytes("data_dir = 'd'\n".encode("utf-16"))
    (folder / "zeros").write_bytes(bytes(100_000))
    (folder / "lines").write_bytes(b"\r\n" * 10_000)
    (folder / "nested").write_text("a = " + "[" * 10_000 + "]" * 10_000)
    (folder / "wide").write_text("\u0661 " * 100_000)
    return folder


def run_row(row: Row, templates: Path, folder: Path, served: str = "") -> RowResult:
    """Run ``row`` in a new directory inside ``folder``.

    Args:
        served: The endpoints of a running shop cluster.
    """
    place = Path(tempfile.mkdtemp(dir=folder))
    words = [word.replace("{T}", str(templates)) for word in row.words]
    variables = _environment(row.variables, served if row.is_served else "")
    began = time.monotonic()
    if row.is_plain:  # the other rows test the environment or file descriptors, which needs a fresh interpreter
        ended = run_forked(["-m", MODULES[words[0]], *words[1:]], cwd=place, env=variables, timeout_s=TIMEOUT_S)
        code, *written = ended.returncode, ended.stdout, ended.stderr
    else:
        code, *written = _run_cold(row.start.replace("{T}", str(templates)), words, place, variables)
    out, err = (_text(stream, row.variables) for stream in written)
    sentence = next((line for line in err.splitlines() if line.strip()), "")
    return RowResult(row, code, sentence, _fault(row, code, out, err), time.monotonic() - began)


def _run_cold(start: str, words: list[str], folder: Path, variables: Mapping[str, str]) -> tuple[int, bytes, bytes]:
    """Run the command through a shell, in a fresh interpreter."""
    command = [sys.executable, "-P", "-m", MODULES[words[0]], *words[1:]]  # -P: import as the installed command does
    shell = ["/bin/sh", "-c", start, "sh", *command]
    try:
        ended = subprocess.run(
            shell, cwd=folder, env=variables, stdin=subprocess.DEVNULL, capture_output=True, timeout=TIMEOUT_S
        )
    except subprocess.TimeoutExpired:
        return -signal.SIGALRM, b"", b""
    return ended.returncode, ended.stdout, ended.stderr


def _environment(variables: Mapping[str, str], endpoints: str) -> dict[str, str]:
    """Return this process's environment without the variables under test, and with the tested tree on PYTHONPATH."""
    kept = {name: text for name, text in os.environ.items() if not name.startswith(("REPLOG_", "PYTHON", "COLUMNS"))}
    own = {
        "PYTHONPATH": os.pathsep.join(path for path in sys.path if path),
        "REPLOG_ENDPOINTS": endpoints or "127.0.0.1:9",
    }
    return {**kept, **own, **variables}


def _text(stream: bytes, variables: Mapping[str, str]) -> str:
    return stream.decode(variables.get("PYTHONIOENCODING", "utf-8"), "replace")


def _fault(row: Row, code: int, out: str, err: str) -> str:
    if code == -signal.SIGALRM:
        return f"it still ran after {TIMEOUT_S} s"
    if "defect of the program" in err:
        return "a defect of the program"
    if "Traceback" in err or "Exception ignored" in err:
        return "a traceback"
    if code not in (row.codes or _CODES):
        return f"it ended with {code}, not with {', '.join(map(str, row.codes)) or 'a code of the table'}"
    if found := _CONTROL.search(re.sub("\x1b\\[[0-9;]*m", "", err) if row.is_told else ""):
        return f"it wrote {found.group()!a} to stderr"
    if found := _CONTROL.search(out if row.words[1:2] != ("completion",) else ""):
        return f"it wrote {found.group()!a} to stdout"
    if code not in (ExitCode.OK, ExitCode.PIPE_CLOSED) and row.is_told and not _SENTENCE.search(out + err):
        return "it said nothing"
    if "--json" in row.words and out:
        try:
            json.loads(out)
        except ValueError:
            return "what it printed is no JSON"
    return ""
