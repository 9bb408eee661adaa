"""Code that decides on data makes no call that hides a failed disk or a denied access.

``replog.support.file_status`` has a replacement for each such call.
"""

import ast

import pytest

from .imports import ROOT, files

_ANSWERING_NO = {
    "exists", "lexists", "isfile", "isdir", "islink", "ismount",
    "is_file", "is_dir", "is_symlink", "is_fifo", "is_socket", "is_mount", "is_block_device", "is_char_device",
    "glob", "iglob", "rglob",
}  # fmt: skip
"""These report a file as missing after any error."""

EXEMPT = {
    "replog/cli/node/config_check.py": "estimates the address space for a warning",
    "replog/cli/node/dev_import.py": "watches source code",
    "replog/cli/node/dev_reload.py": "watches source code",
    "replog/cli/node/node_log_tracebacks.py": "shows the logs of a development cluster",
    "replog/gateway/https_certificate.py": "tells a file from a pipe; loading the certificate reports the error",
    "replog/node/monitoring/sampler.py": "measures free space for a gauge",
    "replog/process/mounts.py": "names a file system for a warning",
    "replog/storage/datadir/lock.py": "looks in /proc, where other users' processes are closed",
    "replog/storage/datadir/scratch.py": "cleans up the shared temporary directory",
    "replog/support/manual.py": "finds the manual for messages",
    "shop_sm/web/pages/images.py": "lists files of the package",
}
"""The code that may hide errors, with the reason."""


def hiding_calls(source: str) -> list[str]:
    """Return the uses of functions that hide errors. ``filter(Path.exists, paths)`` is one too."""
    nodes = list(ast.walk(ast.parse(source)))
    strict = {node.func for node in nodes if isinstance(node, ast.Call) and "strict" in [k.arg for k in node.keywords]}
    found = []
    for node in nodes:
        match node:
            case ast.Attribute(attr=name) if name in _ANSWERING_NO:
                found.append(ast.unparse(node))
            case ast.Attribute(attr="realpath") if node not in strict:
                found.append(ast.unparse(node))
            case ast.Attribute(value=ast.Name(id="os"), attr="walk" | "fwalk"):
                found.append(ast.unparse(node))
            case ast.ImportFrom(module="os" | "os.path" | "glob"):
                found += [alias.name for alias in node.names if alias.name in {*_ANSWERING_NO, "realpath", "walk"}]
    return found


@pytest.mark.parametrize(
    "source",
    [
        "(folder / name).exists()",
        "filter(Path.is_dir, paths)",
        "os.path.isfile(path)",
        "from os.path import exists",
        "folder.rglob('*')",
        "os.walk(folder)",
        "os.path.realpath(path)",
    ],
)
def test_a_call_that_hides_errors_is_found(source: str) -> None:
    assert len(hiding_calls(source)) == 1


@pytest.mark.slow
def test_only_exempt_code_hides_errors() -> None:
    calls = {str(path.relative_to(ROOT)): hiding_calls(path.read_text()) for path in files("replog", "shop_sm")}
    hiding = {name: found for name, found in calls.items() if found}
    assert not {name: found for name, found in hiding.items() if not name.startswith(tuple(EXEMPT))}
    assert not [start for start in EXEMPT if not any(name.startswith(start) for name in hiding)], "needs no exemption"
