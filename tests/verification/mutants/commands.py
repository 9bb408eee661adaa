"""Mutants of ``replog bench``, and of the addresses that a data directory keeps."""

from .mutation import Change, Mutant

LOOP_TESTS = ("tests/unit/cli/bench/test_load_loop.py",)
BENCH_TESTS = ("tests/unit/cli/bench/test_command.py",)
INIT_TESTS = ("tests/unit/cli/node/test_init.py",)

MUTANTS = (
    Mutant(
        "bench misses a pause that lasts until the end",
        0,
        (
            Change(
                "cli/bench/load_loop.py",
                "max(self.longest_pause_s, ended_s - self._replied_s)",
                "self.longest_pause_s",
            ),
        ),
        tests=LOOP_TESTS,
    ),
    Mutant("bench reports p90 as p99", 0, (Change("cli/bench/load_loop.py", "at(0.99)", "at(0.9)"),), tests=LOOP_TESTS),
    Mutant(
        "bench hides an unknown outcome behind another error",
        0,
        (Change("cli/bench/command.py", "max(error.exit_code", "min(error.exit_code"),),
        tests=BENCH_TESTS,
    ),
    Mutant(
        "kept addresses override the configuration",
        0,
        (Change("config/loader.py", '"members" not in file and ', ""),),
        tests=INIT_TESTS,
    ),
    Mutant(
        "a configuration file hides the origin of the kept addresses",
        0,
        (Change("config/loader.py", "    if has_file:", "    if is_required and has_file:"),),
        tests=INIT_TESTS,
    ),
)
