"""Run ``replog`` as a node whose work is still pending when it stops: ``delayed_node.py serve ...``.

The node's clock is years behind, so its timers wait until a node with the right clock opens the data. As a leader it
never proposes more than ``STEPS_MAX`` steps of a migration. Neither changes what a release stores for a slot.
"""

import runpy
import time
from contextlib import suppress
from importlib import import_module

STEPS_MAX = 3
_DELAY_NS = 10 * 365 * 86_400 * 10**9
_PROPOSERS = (
    ("deploys.entry_proposer", "EntryProposer", "propose"),
    ("deploys.upgrades", "Upgrades", "_propose"),  # releases 0.3 to 0.5
    ("driver.upgrades", "Upgrades", "_propose"),
)


def main() -> None:
    from replog.apply.submission_format import MigrateStep

    for module, cls, name in _PROPOSERS:
        with suppress(ModuleNotFoundError):
            proposer = getattr(import_module(f"replog.node.{module}"), cls)
            propose, time_ns = getattr(proposer, name), time.time_ns
            break

    def propose_early_steps(self, entry, now_s):
        return not (isinstance(entry, MigrateStep) and entry.step >= STEPS_MAX) and propose(self, entry, now_s)

    setattr(proposer, name, propose_early_steps)
    time.time_ns = lambda: time_ns() - _DELAY_NS
    runpy.run_module("replog", run_name="__main__")


if __name__ == "__main__":
    main()
