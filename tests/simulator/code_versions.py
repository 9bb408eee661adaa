"""The builds of the application's code that a simulation runs and deploys."""

from collections.abc import Callable
from functools import partial
from random import Random
from typing import NamedTuple

from replog.sim.workload import Workload
from replog.state_machine import StateMachine

from .registers import SharedRegister, VaryingRegister, WideRegister
from .workload import RegisterWorkload

type Behaviour = Callable[[], StateMachine]


class Code(NamedTuple):
    """What a simulated process runs. ``name`` is for the trace, and ``behaviour`` creates the state machine."""

    name: str
    behaviour: Behaviour


def releases(workload: Workload, deployed: Behaviour | None, random: Random, *, is_shared: bool) -> list[Code]:
    """Return the code that a cluster starts with, followed by the code that may be deployed.

    The last one can read every row. A service for replog's own tests can name its code from before a command was added,
    in ``replog_sim_earlier_code``.

    Args:
        deployed: The user's new state machine. Without one, the simulator makes up changes to the built-in machine.
        random: Makes the results of the built-in machine vary from run to run.
        is_shared: Whether the built-in machine starts as a deterministic one that every replica runs.
    """
    behaviour = workload.machine
    if deployed is not None:
        return [Code("old", behaviour), Code("new", deployed)]
    if (earlier := getattr(behaviour(), "replog_sim_earlier_code", None)) is not None:
        return [Code("old", earlier), Code("added", behaviour)]
    if not isinstance(workload, RegisterWorkload):
        return [Code("old", behaviour), Code("harmless", behaviour)]
    varying = [Code("varying", partial(VaryingRegister, random)), Code("wide", partial(WideRegister, random))]
    return [Code("shared", SharedRegister), *varying] if is_shared else varying
