"""All mutants, by the part that they break."""

from __future__ import annotations

from . import client, core, deploys, disk, edges, feed, journal, members, reads, versions
from .mutation import Mutant

CATALOGUE: dict[str, tuple[Mutant, ...]] = {
    "core": core.MUTANTS,
    "members": members.MUTANTS,
    "deploys": deploys.MUTANTS,
    "versions": versions.MUTANTS,
    "disk": disk.MUTANTS,
    "client": client.MUTANTS,
    "edges": edges.MUTANTS,
    "journal": journal.MUTANTS,
    "feed": feed.MUTANTS,
    "reads": reads.MUTANTS,
}
MUTANTS = tuple(mutant for mutants in CATALOGUE.values() for mutant in mutants)
