"""Run ``replog`` as a node whose work is still pending when it stops: ``delayed_node.py serve ...``.

The node's clock is years behind, so its timers wait until a node with the right clock opens the data. As a leader it
never proposes more than ``STEPS_MAX`` steps of a migration. Neither changes what a release stores for a slot.
"""

import runpy
import time

STEPS_MAX = 3
_DELAY_NS = 10 * 365 * 86_400 * 10**9


def main() -> None:
    from replog.apply.submission_format import MigrateStep

    try:
        from replog.node.deploys.upgrades import Upgrades
    except ModuleNotFoundError:  # release 0.2
        from replog.node.driver.upgrades import Upgrades

    propose, time_ns = Upgrades._propose, time.time_ns

    def propose_early_steps(self, entry, now_s):
        return not (isinstance(entry, MigrateStep) and entry.step >= STEPS_MAX) and propose(self, entry, now_s)

    Upgrades._propose = propose_early_steps
    time.time_ns = lambda: time_ns() - _DELAY_NS
    runpy.run_module("replog", run_name="__main__")


if __name__ == "__main__":
    main()
