"""Run the code blocks of a page in order, in one directory, and report the first that does not do what the page says.

    python -m tests.repository.pages.page_runner docs/tutorial.md NEW_DIRECTORY

A block has one of these kinds:

- ``python`` and ``toml`` start with ``# NAME``, and are written to that file.
- ``text`` is the demo's output in the README, which the test of the demo compares.
- ``console`` has shell commands after ``$``, each followed by its output, including stderr. ``...`` matches anything,
  and so does an empty output. Each command must exit with 0.
- ``terminal`` has a command that keeps running until the end of the page, or until another cluster needs its ports.
  ``replog dev`` takes the default ports, and so does ``replog init`` without ``--member``.
- ``pycon`` is run as a doctest.
- ``sh`` has the commands for a checkout: ``venv``, ``pip install``, ``make`` and the examples. They are not run, but
  their extras, targets and files must exist.

A file that imports a missing package is only compiled, commands that use it are skipped, and it is named at the end.
``replog status`` is repeated until its output matches.

If a page shows a module without running it, the file of the same name in ``continuations`` has the blocks that run it.
"""

import ast
import importlib.util
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import time
import tomllib
from collections.abc import Iterator
from pathlib import Path

import attrs

from tests.polling import wait_until
from tests.slow_machine import without_delay_reports

ROOT = Path(__file__).parents[3]
BLOCK = re.compile(r"^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
_NEW_ENVIRONMENT = "python3 -m venv .venv && . .venv/bin/activate"
PATIENCE_S = 120.0
LINE_S = 240.0


@attrs.frozen
class Block:
    kind: str
    text: str
    line: int
    """The block's line number on the page."""


def blocks(page: str) -> Iterator[Block]:
    for found in BLOCK.finditer(page):
        yield Block(found[1], found[2], page.count("\n", 0, found.start()) + 1)


def with_continuation(page: Path) -> str:
    """Return the text of a page, followed by its continuation if it has one."""
    files = (page, Path(__file__).with_name("continuations") / page.name)
    return "".join(file.read_text() for file in files if file.exists())


def commands(text: str) -> Iterator[tuple[str, str]]:
    """Yield each shell command with its expected output."""
    for part in re.split(r"^\$ ", text, flags=re.MULTILINE)[1:]:
        command, _, expected = part.partition("\n")
        yield command, expected


def matches_expected_output(expected: str, printed: str) -> bool:
    pattern = ".*".join(map(re.escape, expected.strip().split("...")))
    return not expected.strip() or re.fullmatch(pattern, printed.strip(), re.DOTALL) is not None


def is_checkout_command(command: str) -> bool:
    """Return whether the command runs an example, installs extras or makes a target that this checkout has."""
    if command.startswith("python examples/"):
        return (ROOT / command.removeprefix("python ")).is_file()
    if found := re.fullmatch(r"pip install '\.\[([\w,]+)\]'", command):
        extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
        return set(found[1].split(",")) <= set(extras)
    targets = re.findall(r"^([\w-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE)
    return command in (_NEW_ENVIRONMENT, "pip install .", *(f"make {target}" for target in targets))


def file_name(block: Block) -> str:
    """Return the file name in the block's first line. Raise ``ValueError`` if there is none."""
    found = re.match(r"# ([\w./-]+)$", block.text, re.MULTILINE)
    if found is None:
        raise ValueError(f"line {block.line}: a {block.kind} block must begin with `# NAME`")
    return found[1]


def missing_packages(source: str) -> set[str]:
    """Return the packages that a module imports and that are not installed."""
    names = set()
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            names |= {alias.name.partition(".")[0] for alias in node.names}
        elif isinstance(node, ast.ImportFrom) and node.module:
            names.add(node.module.partition(".")[0])
    return {name for name in names if name not in sys.stdlib_module_names and importlib.util.find_spec(name) is None}


class PageRunner:
    """Runs the code blocks of one page in one directory."""

    def __init__(self, page: Path, folder: Path) -> None:
        self._page = page
        self._folder = folder
        self._terminals: list[subprocess.Popen[bytes]] = []
        self.wanting: dict[str, set[str]] = {}
        """The missing packages of each file that needs one."""
        self._environment = self._environment_with_commands()

    def _environment_with_commands(self) -> dict[str, str]:
        """Return an environment in which ``python``, ``replog`` and ``shop`` run this checkout unconfigured."""
        programs = self._folder.parent / "programs"
        programs.mkdir()
        for name, module in {"python": "", "replog": "-m replog", "shop": "-m shop_sm"}.items():
            (programs / name).write_text(f'#!/bin/sh\nexec {shlex.quote(sys.executable)} {module} "$@"\n')
            (programs / name).chmod(0o755)
        kept = {name: value for name, value in os.environ.items() if not name.startswith(("REPLOG_", "PYTEST_"))}
        kept["no_proxy"] = "localhost"
        path = f"{programs}{os.pathsep}{os.environ['PATH']}"
        return {**kept, "PATH": path, "PYTHONPATH": str(ROOT), "PYTHONDONTWRITEBYTECODE": "1", "COLUMNS": "200"}

    def run(self) -> None:
        """Run all blocks. Raise ``AssertionError`` at the first that does not do what the page says."""
        try:
            for block in blocks(with_continuation(self._page)):
                self._do(block)
        finally:
            self._close_terminals()

    def _close_terminals(self) -> None:
        for process in self._terminals:
            if process.returncode is None:
                os.killpg(process.pid, signal.SIGTERM)
        while self._terminals:
            self._terminals.pop().wait()

    def _do(self, block: Block) -> None:
        match block.kind:
            case "python" | "toml":
                self._write(block)
            case "text":
                pass
            case "console":
                for command, expected in commands(block.text):
                    if command.startswith("replog init") and "--member" not in command:
                        self._close_terminals()
                    if not self._is_wanting(command):
                        self._say(block, command, expected)
            case "terminal":
                for command, _ in commands(block.text):
                    if not self._is_wanting(command):
                        self._open_terminal(command)
            case "pycon":
                (self._folder / "session.txt").write_text(block.text)
                self._say(block, "python -m doctest session.txt", "")
            case "sh":
                for line in block.text.splitlines():
                    assert is_checkout_command(line.partition("#")[0].strip()), line
            case _:
                raise AssertionError(f"line {block.line}: unknown kind of block {block.kind!r}")

    def _write(self, block: Block) -> None:
        name = file_name(block)
        (self._folder / name).write_text(block.text)
        if block.kind == "python":
            compile(block.text, name, "exec", dont_inherit=True)
            if missing := missing_external_packages(self._folder, block.text):
                self.wanting[name] = missing

    def _is_wanting(self, command: str) -> bool:
        if command.startswith("curl") and not shutil.which("curl"):
            self.wanting["curl"] = {"curl"}
        words = {word.partition(":")[0] for word in command.split()}
        return any(name in words or name.removesuffix(".py") in words for name in self.wanting)

    def _say(self, block: Block, command: str, expected: str) -> None:
        is_status = re.match(r"(\w+=\S+ )*replog status", command)
        deadline_s = time.monotonic() + (PATIENCE_S if is_status else 0.0)
        while True:
            done = subprocess.run(
                ["bash", "-c", command],
                cwd=self._folder,
                env=self._environment,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                timeout=LINE_S,
                check=False,
            )
            if done.returncode == 0 and matches_expected_output(expected, without_delay_reports(done.stdout)):
                return
            if time.monotonic() >= deadline_s:
                raise AssertionError(
                    f"{self._page.name} line {block.line}: $ {command}\nends with {done.returncode} and prints\n"
                    f"{done.stdout}\nand not\n{expected}"
                )
            time.sleep(0.2)

    def _open_terminal(self, command: str) -> None:
        """Start a command in the background. If it starts a cluster, wait until the cluster is up."""
        if command.startswith("replog dev"):
            self._close_terminals()
        with (self._folder / f"terminal-{len(self._terminals)}").open("wb") as screen:
            self._terminals.append(
                subprocess.Popen(
                    ["bash", "-c", f"exec {command}"],
                    cwd=self._folder,
                    env=self._environment,
                    stdin=subprocess.DEVNULL,
                    stdout=screen,
                    stderr=subprocess.STDOUT,
                    start_new_session=True,
                )
            )
        if command.startswith("replog dev"):
            # Polling the screen is much cheaper than repeating ``replog status`` while the nodes start.
            dev, output = self._terminals[-1], Path(screen.name)
            wait_until(
                lambda: dev.poll() is not None or "HEALTHY" in output.read_text(),
                f"{command} is healthy",
                deadline_s=PATIENCE_S,
                interval_s=0.05,
            )
            assert dev.returncode is None, output.read_text()
            self._say(Block("console", "", 0), "replog status", "cluster ...  HEALTHY...")
        if command.startswith(("replog dev", "replog gateway")):
            wait_until(lambda: "gateway " in Path(screen.name).read_text(), f"{command} reports its gateway")


def missing_external_packages(folder: Path, source: str) -> set[str]:
    """Return the missing packages of a module, ignoring the modules in its own directory."""
    return {name for name in missing_packages(source) if not (folder / f"{name}.py").exists()}


def main() -> None:
    page, folder = Path(sys.argv[1]), Path(sys.argv[2])
    folder.mkdir()
    lesson = PageRunner(page, folder)
    lesson.run()
    for name, packages in lesson.wanting.items():
        print(f"not run: {name} needs {', '.join(sorted(packages))}")


if __name__ == "__main__":
    main()
