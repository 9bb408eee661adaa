"""Checks the modules that a process imports after its fingerprint was computed.

A function may import a module when a deploy has already replaced the file. The process then runs code that its
fingerprint does not describe, so the node must stop before it reveals a result. The check comes after the import,
because replog installs no import hook in its host program.
"""

from __future__ import annotations

import os
import sys
from contextlib import closing

from .files import CodeFile, FileReader, digest_of, stamp_of
from .survey import Survey, namespace_of


class LateImports:
    """The files from which the machine may still import: its reached modules and the libraries that they need.

    Attributes:
        module_count: The size of ``sys.modules`` at the last check that found no change.
    """

    def __init__(self, survey: Survey) -> None:
        self._files: dict[str, list[CodeFile]] = {name: [] for name in survey.missing()}
        for name, files in survey.files.items():
            top = name.partition(".")[0]
            if name in survey.reached or (top in survey.needed and top != "replog" and not files[0].is_own):
                self._files[name] = [file._replace(content=None) for file in files]
        modules = sys.modules.copy()
        self._specs = {name: namespace_of(module).get("__spec__") for name, module in modules.items()}
        self.module_count = len(modules)

    def changed_import(self) -> str:
        """Return the path of a module that was imported or reloaded from other code than the survey found, or ""."""
        modules = sys.modules.copy()
        for name, module in modules.items():
            files = self._files.get(name, self._files.get(f"{name.rpartition('.')[0]}.*"))
            spec = None if files is None else namespace_of(module).get("__spec__")
            if files is None or spec is None or spec is self._specs.get(name):
                continue
            if spec.has_location and not any(_has_code_of(os.path.abspath(spec.origin), file) for file in files):
                return str(spec.origin)
            self._specs[name] = spec
        self.module_count = len(modules)
        return ""

    def changed_file(self) -> str:
        """Return the path of a changed file that is not imported, or "". It may be the reason why an import failed."""
        waiting = (file for name, files in self._files.items() if name not in sys.modules for file in files)
        return next((file.path for file in waiting if not _has_code_of(file.path, file)), "")


def _has_code_of(path: str, file: CodeFile) -> bool:
    stamp = stamp_of(path)
    if stamp is None or stamp == file.stamp:
        return stamp is not None and path == file.path
    if not file.digest:  # a new hard link changes only the last part of the stamp
        return file.stamp is not None and stamp[:-1] == file.stamp[:-1]
    with closing(FileReader()) as reader:
        return digest_of(path, reader.read(path) or b"") == file.digest
