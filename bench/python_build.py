"""Detect how the Python interpreter was built, and re-execute the benchmark under another interpreter.

An interpreter built with profile-guided optimization (PGO) uses about a sixth less CPU, which is more than most code
changes save. Every result therefore records the kind of build.
"""

import os
import platform
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Mapping, Sequence
from itertools import pairwise
from pathlib import Path
from typing import Any

import attrs

from .errors import BenchError

OPTION = "--python"
_ROOT = Path(__file__).parent.parent
_CHOSEN = "BENCH_PYTHON"
"""Environment variable set when re-executing for ``--python``, so that the new process does not re-execute again."""
_NEEDED = ("replog.client", "replog.config", "replog.embedding", "lmdb", "trio", "psutil", "hdrh.histogram")
_HAS_ALL = "all there"
_PACKAGED = ("debian", "ubuntu")


@attrs.frozen(kw_only=True)
class Build:
    """The build options of a Python interpreter.

    Attributes:
        python: The implementation and version.
        is_profile_guided: Whether it was built with profile-guided optimization (PGO).
        has_lto: Whether it was built with link-time optimization.
        known_from: The evidence for ``is_profile_guided``.
    """

    python: str
    is_profile_guided: bool
    has_lto: bool
    known_from: str

    @property
    def words(self) -> str:
        """The version and PGO status as text for a chart caption or table title."""
        return f"{self.python} {'with PGO' if self.is_profile_guided else 'without PGO'}"


def this_build() -> Build:
    """Return the build options of the current interpreter, which also runs the replicas and the load generator."""
    return build_of(
        f"{platform.python_implementation()} {platform.python_version()}",
        sysconfig.get_config_vars(),
        distribution=_distribution() if sys.base_prefix == "/usr" else "",
    )


def build_of(python: str, settings: Mapping[str, Any], *, distribution: str) -> Build:
    """Derive an interpreter's build options from its configuration variables.

    Args:
        python: The implementation and version.
        settings: The result of ``sysconfig.get_config_vars``.
        distribution: The os-release ``ID`` if the interpreter is a system package, otherwise empty.
    """
    arguments = str(settings.get("CONFIG_ARGS") or "")
    is_guided = "--enable-optimizations" in arguments
    known_from = "CONFIG_ARGS"
    if not is_guided and distribution in _PACKAGED and settings.get("PGO_PROF_USE_FLAG") == "":
        # Debian builds with PGO without passing the configure option, and strips the flags from the installed files.
        is_guided = True
        known_from = f"{distribution}'s package, which takes the profile's flags out"
    has_lto = "--with-lto" in arguments or "-flto" in str(settings.get("PY_LDFLAGS") or "")
    return Build(python=python, is_profile_guided=is_guided, has_lto=has_lto, known_from=known_from)


def _distribution() -> str:
    try:
        return platform.freedesktop_os_release().get("ID", "")
    except OSError:
        return ""


def reexec_with_chosen_python(words: Sequence[str]) -> None:
    """Re-execute the benchmark under the interpreter given by ``--python``. Return only if there is no need to.

    The replicas, the load generator, PySyncObj's nodes and the in-process microbenchmarks then all use that
    interpreter.

    Args:
        words: The command-line arguments, without the program name.

    Raises:
        BenchError: The interpreter does not exist or cannot import the required packages.
    """
    word = chosen(words)
    if not word or os.environ.get(_CHOSEN) == word:
        return
    path = _executable(word)
    environment = {**os.environ, _CHOSEN: word, "PYTHONPATH": os.pathsep.join(_paths_for(path))}
    os.execve(path, [path, "-m", "bench", *words], environment)


def command_for(word: str) -> tuple[str, list[str]]:
    """Return another interpreter's version, and the command that runs it with this checkout on its import path.

    Raises:
        BenchError: The interpreter does not exist or cannot import the required packages.
    """
    path = _executable(word)
    paths = _paths_for(path)
    version = _run_python(path, [], "import platform; print(platform.python_version())").stdout.strip()
    return version, ["env", f"PYTHONPATH={os.pathsep.join(paths)}", path]


def _executable(word: str) -> str:
    path = shutil.which(word)
    if path is None:
        raise BenchError(f"{word} is not an executable. Give a Python interpreter, such as /usr/bin/python3.")
    return path


def chosen(words: Sequence[str]) -> str:
    """Return the value of ``--python`` in the arguments, or an empty string if the option is absent."""
    for word, following in pairwise([*words, ""]):
        if word == OPTION:
            return following
        if word.startswith(f"{OPTION}="):
            return word.partition("=")[2]
    return ""


def _paths_for(path: str) -> list[str]:
    """Return the PYTHONPATH for another interpreter. Add our site-packages if it needs them and has the same ABI."""
    own = [str(_ROOT)]
    ours = [str(_ROOT), *dict.fromkeys(sysconfig.get_path(name) for name in ("purelib", "platlib"))]
    if not (lack := _import_error(path, own)):
        return own
    if _abi(path) == sysconfig.get_config_var("SOABI"):
        lack = _import_error(path, ours)
    if lack:
        raise BenchError(
            f"{path} can't run the benchmark: {lack}. Create an environment for it (`make env PYTHON={path}` in "
            "another checkout) and pass that environment's bin/python."
        )
    return ours


def _import_error(path: str, paths: Sequence[str]) -> str:
    """Import the required packages in another interpreter. Return the error, or an empty string on success."""
    program = f"import importlib\nfor name in {_NEEDED!r}:\n    importlib.import_module(name)\nprint({_HAS_ALL!r})"
    done = _run_python(path, paths, program)
    if done.stdout.strip() == _HAS_ALL:
        return ""
    said = done.stderr.strip().splitlines() or ["it is not a Python interpreter"]
    return said[-1]


def _abi(path: str) -> str:
    """Return an interpreter's ABI tag (SOABI), or an empty string if the program is not Python."""
    return _run_python(path, [], "import sysconfig; print(sysconfig.get_config_var('SOABI'))").stdout.strip()


def _run_python(path: str, paths: Sequence[str], program: str) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(paths)}
    return subprocess.run([path, "-c", program], env=environment, capture_output=True, text=True, check=False)
