"""Mutants of the exact JSON form, and of the counts of each method."""

from .mutation import Change, Mutant

FORM = ("tests/unit/service/test_json_form.py",)
METHODS = ("tests/unit/node/monitoring/test_methods.py",)


def _mutant(name: str, path: str, old: str, new: str, tests: tuple[str, ...] = FORM) -> Mutant:
    return Mutant(name, 0, (Change(path, old, new),), tests=tests)


MUTANTS = (
    _mutant(
        "an integer that JavaScript rounds is written as a number",
        "service/tools/json/json_scalars.py",
        "SAFE_INTEGER_MAX: Final = 2**53 - 1",
        "SAFE_INTEGER_MAX: Final = 2**63 - 1",
    ),
    _mutant(
        "a whole float in Any is written without its type",
        "service/tools/json/json_containers.py",
        " == name and not is_whole_float",
        " == name",
    ),
    _mutant(
        "a dict drops the second of two equal keys",
        "service/tools/json/json_containers.py",
        "            seen.add(key)\n",
        "",
    ),
    _mutant(
        "a caller's text becomes the label of a metric",
        "service/service.py",
        "    state.method = UNKNOWN_METHOD\n",
        "    state.method = repr(data)\n",
        METHODS,
    ),
    _mutant(
        "a command that is retried counts as two failures",
        "apply/execution/command_loop.py",
        '            self.state.method = ""\n',
        "            self.methods.count_command(self.state, began_s, run.method_seconds, is_failed=True)\n",
        METHODS,
    ),
)
