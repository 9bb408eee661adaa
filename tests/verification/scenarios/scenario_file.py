"""Runs a scenario file, which has comments, commands, and under each command the cluster's output.

    # A comment: what happens, and which rule or pitfall it tests.
    > crash n1
    > until leader n2
        131 ms  n2 became_leader ballot=2.n2 chosen_through=2 adopted_count=0

``run_scenario`` runs the commands and returns the text with the indented lines regenerated. The scenario passes if the
text is unchanged. ``expect`` and ``until`` commands must succeed whatever output is recorded.
"""

from .interpreter import ScenarioInterpreter


class ScenarioFailed(AssertionError):
    """A scenario command could not be executed, or an expectation failed."""


def run_scenario(text: str) -> str:
    """Run a scenario, and return its text with the output of this run."""
    stage = ScenarioInterpreter()
    lines: list[str] = []
    for number, line in enumerate(text.splitlines(), start=1):
        if line.startswith("    "):
            continue
        lines.append(line)
        if line.startswith("> "):
            try:
                lines += [f"    {said}" for said in stage.play(line[2:])]
            except Exception as error:
                raise ScenarioFailed(f"line {number}: {line}\n{type(error).__name__}: {error}") from error
        elif line and not line.startswith("#"):
            raise ScenarioFailed(f"line {number} is neither prose (#), a command (>) nor indented: {line}")
    return "\n".join(lines) + "\n"
