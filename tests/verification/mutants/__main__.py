"""Insert each known bug (mutant) into a copy of the package, and check that it is caught.

    python -m tests.verification.mutants [WORD ...]

A mutant of the core is caught when a scenario or the simulator fails, and the first failure ends the search.
``--all-checks`` runs both, and also the unit tests of the Paxos roles, which are shown but do not count. Other mutants
name their own tests. An equivalent mutant, which behaves like the original, has an explanation and is not counted.

Each verdict is printed when it is known. ``--resume FILE`` also stores it, and skips the mutants that the file already
covers for the same source. ``witnesses.json`` names the check that last caught each mutant, which runs first.
``--rewrite`` updates it.
"""

import argparse
import hashlib
import os
import random
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import msgspec
from rich.console import Console
from rich.table import Table

from .catalogue import CATALOGUE, MUTANTS
from .detection import SCENARIOS, Verdict, Witness, judge, passing_tests
from .mutation import ROOT, Mutant, copy_program

WITNESSES = Path(__file__).with_name("witnesses.json")


class SavedVerdict(msgspec.Struct):
    """One line of the file of verdicts."""

    program: str
    """The digest of the source that was mutated."""
    verdict: Verdict


def _program() -> str:
    """Return a digest of all files that a verdict depends on."""
    digest = hashlib.sha256()
    for path in sorted(path for folder in ("replog", "tests") for path in (ROOT / folder).rglob("*")):
        if path.suffix in (".py", ".txt"):
            digest.update(b"%s\0%s\0" % (str(path.relative_to(ROOT)).encode(), path.read_bytes()))
    return digest.hexdigest()[:16]


def read_saved_verdicts(path: Path) -> Iterator[SavedVerdict]:
    """Yield the stored verdicts. Skip truncated lines, so that those mutants run again."""
    for line in path.read_bytes().splitlines():
        with suppress(msgspec.DecodeError):
            yield msgspec.json.decode(line, type=SavedVerdict)


def read_witnesses() -> dict[str, Witness]:
    """Return the check that last caught each mutant, by the mutant's name."""
    return msgspec.json.decode(WITNESSES.read_bytes(), type=dict[str, Witness])


def _rewrite_witnesses(verdicts: list[Verdict]) -> None:
    known = read_witnesses() | {verdict.mutant: verdict.witness for verdict in verdicts if verdict.is_caught}
    in_order = {mutant.name: known[mutant.name] for mutant in MUTANTS if mutant.name in known}
    WITNESSES.write_bytes(msgspec.json.format(msgspec.json.encode(in_order)) + b"\n")


def _verdicts(
    chosen: list[tuple[Mutant, str]], kept: Path | None, notes: Console, *, all_checks: bool
) -> Iterator[Verdict]:
    """Yield a verdict for each chosen mutant: the stored ones first, and the others as they finish."""
    program = _program()
    known = {
        (line.verdict.area, line.verdict.mutant): line.verdict
        for line in (read_saved_verdicts(kept) if kept and kept.exists() else ())
        if line.program == program
    }
    missing = []
    for mutant, area in chosen:
        if (area, mutant.name) in known:
            yield known[area, mutant.name]
        else:
            missing.append((mutant, area))
    before = read_witnesses()
    with tempfile.TemporaryDirectory() as original, ExitStack() as ending:
        copy_program(Path(original))
        witnesses = [before.get(mutant.name) for mutant, _ in missing]
        passing = passing_tests(Path(original), {witness for witness in witnesses if isinstance(witness, str)})
        check = partial(judge, original=Path(original), all_checks=all_checks, passing=passing)
        pool = ThreadPoolExecutor(len(os.sched_getaffinity(0)))
        ending.callback(pool.shutdown, cancel_futures=True)  # or an error or Ctrl-C would wait for all pending mutants
        running = [pool.submit(check, mutant, area, first=before.get(mutant.name)) for mutant, area in missing]
        for number, one in enumerate(as_completed(running), len(chosen) - len(missing) + 1):
            verdict = one.result()
            notes.print(f"{number} of {len(chosen)}: {_describe(verdict)}", highlight=False, markup=False)
            if kept:
                with kept.open("ab") as file:
                    file.write(msgspec.json.encode(SavedVerdict(program, verdict)) + b"\n")
            yield verdict


def _short(test: str) -> str:
    """Return the name of a scenario, or of a test's function."""
    function, _, case = test.rpartition("::")[2].partition("[")
    return case.removesuffix("]") if test.startswith(SCENARIOS) and case else function


def _describe(verdict: Verdict) -> str:
    seed = "" if verdict.first_seed is None else f"seed {verdict.first_seed} ({verdict.checker})"
    witnesses = ", ".join(filter(None, (seed, _short(verdict.scenario), _short(verdict.test))))
    by = f"by {witnesses}" if witnesses else "by no check"
    if verdict.witness is not None and not verdict.is_caught:
        by = f"{witnesses} fails without the bug, too"
    word = (
        "as expected"
        if verdict.is_right
        else "NOT CAUGHT"
        if not verdict.equivalent
        else "CAUGHT, but marked as equivalent"
    )
    return f"{verdict.mutant} ({verdict.area}): {word}, {by}, {verdict.seconds:.0f} s"


def main() -> int:
    """Run the chosen mutants. Return 0 only if every mutant that is not equivalent was caught."""
    parser = argparse.ArgumentParser(
        "python -m tests.verification.mutants", description="Insert known bugs, and check that each is caught."
    )
    parser.add_argument("words", nargs="*", metavar="WORD", help="only mutants whose name contains one of these")
    parser.add_argument("--of", choices=CATALOGUE, help="only mutants of this part")
    parser.add_argument("--tenth", type=int, metavar="SEED", help="only a random tenth of the mutants")
    parser.add_argument("--resume", "--kept", type=Path, metavar="FILE", help="store verdicts, and reuse stored ones")
    parser.add_argument(
        "--all-checks", "--everybody", action="store_true", help="continue after the first failing check"
    )
    parser.add_argument("--rewrite", action="store_true", help="record the check that caught each mutant")
    parser.add_argument("--json", action="store_true", help="print JSON instead of a table")
    arguments = parser.parse_args()
    chosen = [
        (mutant, area)
        for area, mutants in CATALOGUE.items()
        for mutant in mutants
        if arguments.of in (None, area)
        and (not arguments.words or any(word in mutant.name for word in arguments.words))
    ]
    if not chosen:
        parser.error("no mutant has such a name; omit WORD to run all")
    if arguments.tenth is not None:
        chosen = random.Random(arguments.tenth).sample(chosen, (len(chosen) + 9) // 10)
    notes = Console(stderr=True, soft_wrap=True)
    verdicts = list(_verdicts(chosen, arguments.resume, notes, all_checks=arguments.all_checks))
    order = {(area, mutant.name): place for place, (mutant, area) in enumerate(chosen)}
    verdicts.sort(key=lambda verdict: order[verdict.area, verdict.mutant])
    if arguments.rewrite:
        _rewrite_witnesses(verdicts)
    if arguments.json:
        print(msgspec.json.format(msgspec.json.encode(verdicts)).decode())
    else:
        console = Console()
        console = console if console.is_terminal else Console(width=200)
        console.print(_table(verdicts))
    return 0 if all(verdict.is_right for verdict in verdicts) else 1


def _table(verdicts: list[Verdict]) -> Table:
    counted = [verdict for verdict in verdicts if not verdict.equivalent]
    table = Table(title=f"{sum(v.is_caught for v in counted)} of {len(counted)} mutants caught")
    for heading in ("part", "mutant", "pitfall", "simulator", "first seed", "scenario", "test", "seconds"):
        table.add_column(heading, justify="right" if heading in ("pitfall", "first seed", "seconds") else "left")
    for verdict in verdicts:
        table.add_row(
            verdict.area,
            verdict.mutant,
            str(verdict.pitfall or "-"),
            verdict.checker or (f"none: {verdict.equivalent}" if verdict.equivalent else "-"),
            "-" if verdict.first_seed is None else str(verdict.first_seed),
            _short(verdict.scenario) or "-",
            _short(verdict.test) or "-",
            f"{verdict.seconds:.0f}",
            style=None if verdict.is_caught else "dim" if verdict.equivalent else "bold red",
        )
    return table


if __name__ == "__main__":
    sys.exit(main())
