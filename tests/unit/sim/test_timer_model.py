"""The simulator's model of timers."""

from replog.apply.deploys.versions import PARKED_TIMERS
from replog.apply.timers.timer_table import PARKED_MS, Timer
from replog.state_machine import Command
from tests.simulator.checkers.timers import TimerModel


def test_a_failed_timer_stays_parked_if_a_migration_step_succeeds_next():
    model, timer = TimerModel(), Timer(5, b"name", b"fails")
    model.on_succeeded({timer.name: timer})
    model.begin_batch(5)
    model.on_command(Command(timer.payload, 1, 0, 0, 5))
    model.on_started(PARKED_TIMERS)
    model.end_firing(1)
    model.on_succeeded({})
    model.compare([timer._replace(at_ms=PARKED_MS + 5)])
    assert model.violations == []
