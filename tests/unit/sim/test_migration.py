"""The simulator migrates a typed service with indexes during its faults."""

from itertools import islice

from replog.sim import shrinking
from replog.sim.runner import run_seed
from replog.sim.scheduler import Scheduler
from replog.sim.swarm import draw


def has_upgrades(seed):
    drawn = draw(Scheduler(seed, None), None, are_members_changed=None, may_start_old=False)
    return any(host.rollback_rate for host in drawn.hosts.values())


def test_every_index_matches_its_table_during_a_migration(monkeypatch):
    monkeypatch.setattr(shrinking, "EXTRA_COMMANDS", 1)  # the sandbox that runs them starts at version 2
    migrated = 0
    for seed in islice(filter(has_upgrades, range(1000)), 40):
        result = run_seed(seed, state_machine="tests.unit.service.migrating:Second")
        assert result.violation is None, seed
        migrated += bool(result.faults.get("upgrade_migrating"))
        if migrated == 3:
            break
    assert migrated == 3
