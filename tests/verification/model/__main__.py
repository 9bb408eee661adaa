"""Check every instance of the models, which takes some minutes: ``python -m tests.verification.model``."""

from __future__ import annotations

import sys
import time

from . import safe_deploys
from .instances import FAULTS, HOLD
from .tlc import check, missing


def _check_safe_deploys() -> bool:
    """Print one line per instance, and return whether all of them end as they must."""
    is_right = True
    for instance in (*safe_deploys.LARGE, *safe_deploys.FAULTY):
        began_s = time.monotonic()
        verdict = safe_deploys.search(instance)
        is_expected = bool(verdict.counterexample) == (instance.without is not None)
        is_right = is_right and is_expected
        found = f"violated ({'; '.join(verdict.counterexample)})" if verdict.counterexample else "holds"
        seconds = time.monotonic() - began_s
        print(
            f"{instance}: {found}, {verdict.states} states, {seconds:.0f} s{'   WRONG' * (not is_expected)}", flush=True
        )
    return is_right


def main() -> int:
    """Print one line per instance. Return 1 if any has an unexpected result."""
    is_wrong = not _check_safe_deploys()
    if reason := missing():
        print(f"TLC skipped: {reason}")
        return int(is_wrong)
    for instance in (*HOLD, *FAULTS):
        began_s = time.monotonic()
        verdict = check(instance)
        is_right = bool(verdict.violated) if instance.fault else verdict.is_whole
        is_wrong = is_wrong or not is_right
        left_out = f"without: {', '.join(instance.fault)}" if instance.fault else "all rules"
        found = f"violates {verdict.violated}" if verdict.violated else "holds" if verdict.is_whole else "did not end"
        wrong = "" if is_right else "   WRONG"
        seconds = time.monotonic() - began_s
        print(f"{instance.name}: {left_out}: {found}, {verdict.states} states, {seconds:.0f} s{wrong}", flush=True)
        if not is_right:
            print(verdict.text)
    return int(is_wrong)


if __name__ == "__main__":
    sys.exit(main())
