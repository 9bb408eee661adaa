"""Run a range of seeds, and print how they ended: ``python -m tests.verification.changes 0:5000``."""

import sys
from collections import defaultdict

from .deployment import Deployment, Violation, pair_of, small_steps


def main(seeds: str = "0:500") -> int:
    outcomes: dict[str, list[int]] = defaultdict(list)
    numbers = range(*map(int, seeds.split(":")))
    print(f"{len(numbers):,} seeds, {len(set(map(pair_of, numbers))):,} distinct pairs", flush=True)
    with small_steps():
        for seed in numbers:
            try:
                outcomes[Deployment(seed).run()].append(seed)
            except Exception as violation:
                what = violation.args[0] if isinstance(violation, Violation) else f"raised {type(violation).__name__}"
                if not outcomes[kind := f"VIOLATION: {what}"]:
                    print(f"seed {seed}, {pair_of(seed)}: {violation!s:.600}")
                outcomes[kind].append(seed)
    for outcome, found in sorted(outcomes.items()):
        print(f"{len(found):6,}  {outcome}; first seed {min(found)}")
    return any(outcome.startswith("VIOLATION") for outcome in outcomes)


sys.exit(main(*sys.argv[1:]))
