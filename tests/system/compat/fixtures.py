"""Small one-node datasets and logs of every release, and the previous release's interface, stored for the tests.

``python -m tests.system.compat.fixtures COMMIT`` writes them with the code of that release, which needs git history.
"""

import lzma
import sys
import tarfile
import tempfile
from pathlib import Path

from .datasets import ENDINGS, write_dataset
from .recorded_interface import describe_release, write_interface
from .releases import PREVIOUS, PROGRAMS, RELEASES, MissingRelease, Release, Tree, extract

FOLDER = Path(__file__).parent / "data"
_CONTENTS = ("n1", "saved.backup", "archive", "expected.json")
_MACHINE_SPECIFIC = ("lock", "lock.mdb", "origin")
"""Files that hold process ids and inode numbers. An operator who moves a directory deletes ``origin`` too."""
_KILL_ATTEMPTS = 10


def fixture_path(commit: str, machine: str, ending: str) -> Path:
    return FOLDER / commit / f"{machine}-{ending}.tar.xz"


def log_path(commit: str, service: str) -> Path:
    return FOLDER / commit / f"{service}-log.jsonl.xz"


def interface_path(commit: str) -> Path:
    return FOLDER / commit / "interface.json.xz"


def write_log(tree: Tree, service: str, folder: Path) -> bytes:
    """Return the log that ``programs/SERVICE_log.py`` writes with the code of ``tree``."""
    tree.run(PROGRAMS / f"{service}_log.py", folder / "log.jsonl")
    return (folder / "log.jsonl").read_bytes()


def unpack(fixture: Path, folder: Path) -> Path:
    """Unpack a fixture into ``folder`` and return that folder."""
    with tarfile.open(fixture) as archive:
        archive.extractall(folder, filter="tar")
    return folder


def _portable(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
    if Path(member.name).name in _MACHINE_SPECIFIC:
        return None
    member.uid = member.gid = member.mtime = 0
    member.uname = member.gname = ""
    return member


def _write(release: Release, tree: Tree, scratch: Path, machine: str, ending: str) -> Path:
    """Write a dataset. A kill just after a checkpoint leaves the journal empty, so retry in that case."""
    for attempt in range(_KILL_ATTEMPTS):
        dataset = scratch / f"{machine}-{ending}-{attempt}"
        write_dataset(release, tree, dataset, machine, ending, size=1)
        needs_journal = ending == "killed" and release.has_journal
        if not needs_journal or tree.replog("inspect", dataset / "n1")["log"]["journaled_count"]:
            return dataset
    sys.exit(f"the journal was empty after each of {_KILL_ATTEMPTS} kills")


def regenerate(release: Release) -> None:
    """Replace the fixtures of a release."""
    with tempfile.TemporaryDirectory() as source, tempfile.TemporaryDirectory() as scratch:
        tree = extract(release.commit, Path(source))
        if release == PREVIOUS:
            write_interface(interface_path(release.commit), describe_release(tree, Path(scratch) / "interface"))
        for machine in release.machines:
            for ending in ENDINGS:
                dataset = _write(release, tree, Path(scratch), machine, ending)
                path = fixture_path(release.commit, machine, ending)
                path.parent.mkdir(parents=True, exist_ok=True)
                with tarfile.open(path, "w:xz") as archive:
                    for name in _CONTENTS:
                        if (dataset / name).exists():
                            archive.add(dataset / name, name, filter=_portable)
                print(f"{path}: {path.stat().st_size:,} bytes")
        for service in release.services:
            log_path(release.commit, service).write_bytes(lzma.compress(write_log(tree, service, Path(scratch))))


if __name__ == "__main__":
    releases = {release.commit: release for release in RELEASES}
    if len(sys.argv) != 2 or sys.argv[1] not in releases:
        sys.exit(f"usage: python -m tests.system.compat.fixtures COMMIT, where COMMIT is one of {', '.join(releases)}")
    try:
        regenerate(releases[sys.argv[1]])
    except MissingRelease as error:
        sys.exit(str(error))
