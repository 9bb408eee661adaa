"""Run generated histories, and print each one's slots with their code and digests: ``histories.py ROOT SEEDS``.

The generator comes from release 0.13 at ``ROOT``, and replog from an older one. Its faults end a history.
"""

import json
import sys
from contextlib import suppress

from replog.node.deploys import upgrades


def main(root: str, seeds: str) -> None:
    sys.path.insert(0, f"{root}/tests/verification")
    sys.modules["replog.node.deploys.upgrade_requests"] = upgrades  # the release has both in one module
    from changes.cluster import Cluster
    from changes.deployment import Deployment, Violation, pair_of, small_steps
    from changes.pairs import IMPURITIES

    apply, slots = Cluster._apply, []

    def record(cluster, *submissions):
        outcomes = apply(cluster, *submissions)
        slots.append((cluster.code.build, cluster.archive[-1].hex(), cluster.digest.hex()))
        return outcomes

    Cluster._apply = record
    for seed in range(int(seeds)):
        if pair_of(seed).fault not in IMPURITIES:
            with small_steps(), suppress(Violation):
                Deployment(seed).run()
            print(json.dumps([seed, slots]))
            slots.clear()


if __name__ == "__main__":
    main(*sys.argv[1:])
