"""Known bugs of the code fingerprint: code that it misses, and doubts that it fails to raise."""

from __future__ import annotations

from .mutation import Change, Mutant

FINGERPRINT = "apply/deploys/code_fingerprint.py"
SURVEY = "apply/deploys/loaded_code/survey.py"
FILES = "apply/deploys/loaded_code/files.py"
SCAN = "apply/deploys/loaded_code/import_scan.py"
FRESHNESS = "apply/deploys/loaded_code/freshness.py"
TIMES = "apply/deploys/loaded_code/change_times.py"
LATE = "apply/deploys/loaded_code/late_imports.py"
COVERAGE = ("tests/unit/apply/test_fingerprint.py",)
DEPLOYS = ("tests/unit/apply/test_fingerprint_deploys.py",)


def _mutant(name: str, path: str, old: str, new: str, tests: tuple[str, ...]) -> Mutant:
    return Mutant(f"V1: {name}", 0, (Change(path, old, new),), tests=tests)


MUTANTS = (
    _mutant(
        "the fingerprint leaves out imported modules", SURVEY, 'imports.names - {"__main__"}', "frozenset()", COVERAGE
    ),
    _mutant(
        "the version of a distribution stands for its source",
        SURVEY,
        "if is_published and is_extension(path):",
        "if providers:",
        COVERAGE,
    ),
    _mutant("a library's requirements are left out", SURVEY, "self._cover_distribution(required)", "pass", COVERAGE),
    _mutant(
        "replog's source is left out", FINGERPRINT, "if file.digest]", 'if "replog." not in file.module]', COVERAGE
    ),
    _mutant("archives are left out", FILES, "} if member.is_dir() else {}", "} if False else {}", COVERAGE),
    _mutant(
        "the path in a bytecode file is hashed", FILES, "dumps(_without_path(code), 2)", "dumps(code, 2)", COVERAGE
    ),
    _mutant("an import after a semicolon is missed", SCAN, r"[\n;:]", r"[\n:]", COVERAGE),
    _mutant("a computed import is no doubt", SURVEY, "if imports.unknown and is_reached:", "if False:", COVERAGE),
    _mutant(
        "a forked process keeps its parent's unique fingerprint",
        FINGERPRINT,
        "=_unique_fingerprint.cache_clear",
        "=int",
        COVERAGE,
    ),
    _mutant(
        "a file that changed after its import is no doubt",
        FRESHNESS,
        "if changes.has_changed(file.path, since_ns):",
        "if False:",
        DEPLOYS,
    ),
    _mutant("stale bytecode is no doubt", FRESHNESS, "if is_accepted and", "if False and", DEPLOYS),
    _mutant(
        "the functions in memory are not compared",
        FRESHNESS,
        "if function.__code__ not in defined:",
        "if False:",
        DEPLOYS,
    ),
    _mutant(
        "every module counts as imported after replog",
        TIMES,
        "EARLY_MODULES, _program_start_ns()",
        "EARLY_MODULES, self._noted_ns",
        DEPLOYS,
    ),
    _mutant(
        "the modification time is trusted",
        TIMES,
        "if status.st_ctime_ns > since_ns:",
        "if status.st_mtime_ns > since_ns:",
        DEPLOYS,
    ),
    _mutant(
        "a forked process counts as a new program", TIMES, "if not flags & _FORKED_WITHOUT_EXEC:", "if True:", DEPLOYS
    ),
    _mutant(
        "a lazy import of changed code goes unnoticed",
        FINGERPRINT,
        "return _late_imports.get(machine)",
        "return None",
        DEPLOYS,
    ),
    _mutant(
        "a lazy import of a changed library goes unnoticed", LATE, "top in survey.needed and", "False and", DEPLOYS
    ),
    _mutant(
        "an import that a deploy broke becomes a reply",
        "apply/execution/command_loop.py",
        "path or late.changed_file()",
        "path",
        DEPLOYS,
    ),
)
