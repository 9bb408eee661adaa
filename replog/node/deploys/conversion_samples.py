"""Compares how the members convert the same rows, before a service's version is activated.

A trial runs in one process. It cannot see a value that each process computes once, or the order of a set of strings.
So while the leader runs a trial, its profile asks for a *sample*. Each member then runs the beginning of that trial,
and puts hashes of the rows and of their conversions in its own profile. Nothing is logged.

The members may be at different slots, so only the rows that both have converted are compared.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from replog.apply.machine_hooks import SampledRow
from replog.node.clients.position import NodePosition
from replog.wire.version_negotiation import WIRE_VERSION_6, Profile

_TRIAL_NUMBER: Final = -1
"""The leader's own trials count from 0."""


class ConversionSampler:
    """Computes a member's sample in time slices.

    Attributes:
        wanted: The version that a peer asks for, or 0.
        version, hashes: The finished sample, for the profile.
    """

    def __init__(self, position: NodePosition) -> None:
        self._position = position
        self.wanted = self.version = 0
        self.hashes: tuple[tuple[int, int], ...] = ()

    def step(self, wanted: int) -> bool:
        """Work on the sample for version ``wanted``, or forget the sample if that is 0. Return whether work is left."""
        applier = self._position.applier
        if wanted != self.wanted:
            applier.end_trial(_TRIAL_NUMBER)
            self.wanted, self.version, self.hashes = wanted, 0, ()
        if self.version == wanted:
            return False
        has_state = applier.is_service and not (applier.is_stateless or applier.is_refuted)
        if has_state and applier.versions.machine < wanted <= applier.local_versions.machine_max:
            report = applier.resume_trial(_TRIAL_NUMBER, wanted)
            if report.sample is None and not report.is_done:
                return True
            self.hashes = tuple((row.stored, row.converted) for row in report.sample or ())
        applier.end_trial(_TRIAL_NUMBER)
        self.version = wanted
        return False


def awaited_members(version: int, peers: Mapping[str, Profile]) -> list[str]:
    """Return the members whose sample has not arrived. Release 0.4 sends none."""
    return [name for name, one in peers.items() if one.wire_max >= WIRE_VERSION_6 and one.sample_version != version]


def sample_difference(own: tuple[SampledRow, ...], peers: Mapping[str, Profile]) -> str:
    """Return the refusal for the first row that a member converts differently from the leader, or ""."""
    for name, profile in peers.items():
        theirs = dict(profile.sample)
        for row in own:
            if theirs.get(row.stored, row.converted) != row.converted:
                return (
                    f"{name} and the leader get different results for one row of {row.subject}. Every member must run "
                    "the same up=, down= and index functions, and these must depend only on their row. Use sorted() "
                    "for a set, and write a constant in place of a value that each process computes, such as a "
                    "module's uuid4() or datetime.now()"
                )
    return ""
