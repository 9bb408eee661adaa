"""Simulations in which clients repeat each other's calls with idempotency keys. ``make sim-keys`` runs more seeds."""

import pytest

from replog.apply import limits
from replog.service import idempotency
from tests.simulator import run_seed
from tests.unit.seeds import long_except

pytestmark = pytest.mark.slow

LEDGER = "tests.simulator.keyed_calls:Ledger"


@pytest.mark.parametrize("seed", long_except(range(4), {0, 2}))  # seed 0 also replays the log under other hash seeds
def test_a_key_takes_effect_once(seed: int) -> None:
    result = run_seed(seed, state_machine=LEDGER)
    assert (result.violation, result.commands_applied > 0) == (None, True)


@pytest.mark.parametrize("seed", long_except(range(9, 12), {9, 10}))  # none starts a process, which lacks the patch
def test_keys_expire_alike_on_all_replicas(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (limits, idempotency):
        monkeypatch.setattr(module, "IDEMPOTENCY_LIFETIME_MS", 100)
    assert run_seed(seed, state_machine=LEDGER).violation is None
