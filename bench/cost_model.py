"""A linear model of a command's CPU cost, with one price per log slot, one per client frame and one per command.

A slot is written, replicated and acknowledged once, however many commands it holds. The same is true of a client frame.
The cost of a workload therefore depends on the batch sizes of slots and frames, which depend on the concurrency.
"""

from collections.abc import Sequence

import attrs
import numpy


@attrs.frozen(kw_only=True)
class Load:
    """The measured batching and cost of one workload.

    Attributes:
        slots: Log slots per command. 1.0 means that there was no batching.
        frames: Client frames per command.
        cost: CPU microseconds or calls per command, summed over all processes.
    """

    slots: float
    frames: float
    cost: float


@attrs.frozen(kw_only=True)
class Prices:
    """CPU microseconds per slot, per frame and per command, summed over all replicas and the client."""

    slot_us: float
    frame_us: float
    command_us: float

    def of(self, load: Load) -> float:
        """Return the predicted CPU microseconds per command for the workload."""
        return self.slot_us * load.slots + self.frame_us * load.frames + self.command_us


def fit(loads: Sequence[Load]) -> Prices:
    """Fit non-negative prices to the measured workloads, minimising the squared relative error.

    Raises:
        ValueError: There are fewer workloads than prices.
    """
    if len(loads) < len(attrs.fields(Prices)):
        raise ValueError(f"fitting three prices needs at least three workloads, not {len(loads)}; measure more kinds.")
    rows = numpy.array([[each.slots, each.frames, 1.0] for each in loads])
    costs = numpy.array([each.cost for each in loads])
    return Prices(
        **dict(zip(("slot_us", "frame_us", "command_us"), _solve_non_negative(rows / costs[:, None]), strict=True))
    )


def shares_of(loads: Sequence[Load], parts: Sequence[Sequence[float]]) -> list[list[float]]:
    """Fit a price per slot, frame and command to each part of a cost, such as the calls of one function.

    The fit is linear, so the prices of all parts add up to those of the whole. Noise can make a price negative.

    Args:
        loads: The workloads with their whole cost, whose relative error is minimised.
        parts: For each part, its cost per command in each workload.
    """
    rows = numpy.array([[each.slots, each.frames, 1.0] for each in loads])
    costs = numpy.array([[each.cost] for each in loads])
    prices = numpy.linalg.lstsq(rows / costs, numpy.array(parts).T / costs, rcond=None)[0]
    return [list(map(float, part)) for part in prices.T]


def _solve_non_negative(shares: numpy.ndarray) -> list[float]:
    """Fit the cost model's CPU prices (per slot, frame and command) by non-negative least squares.

    The system to solve is ``shares @ prices = 1``, with one row per workload. A price that comes out negative is set to
    zero, and the others are fitted again.
    """
    active = list(range(shares.shape[1]))
    while active:
        found = numpy.linalg.lstsq(shares[:, active], numpy.ones(len(shares)), rcond=None)[0]
        if (found >= 0).all():
            break
        active.remove(active[int(found.argmin())])
    prices = [0.0] * shares.shape[1]
    for column, price in zip(active, found if active else (), strict=True):
        prices[column] = float(price)
    return prices
