"""The workload that comes with a user's state machine, with the mistakes in it told as such.

The checkers know a command by its bytes, and take a cluster that answers nobody for a hanging one: what a workload does
wrong would look like a fault of the cluster, or like nothing at all.
"""

from __future__ import annotations

import importlib
import random as random_module
from typing import Final

from replog.apply.loader import load_state_machine, users_own
from replog.errors import ConfigError
from replog.state_machine import StateMachine

from .workload import BytesWorkload, RegisterWorkload, Workload

COMMAND_BYTES_MAX: Final = 2**20 - 1024
"""What fits into what a simulated client sends at once."""


class UsersWorkload:
    """Satisfies ``Workload``.

    Parameters
    ----------
    given: what ``sim_workload()`` of the module ``where`` returned; one for each life.
    machine: the class that was asked for.
    """

    def __init__(self, given: Workload, machine: type[StateMachine], where: str) -> None:
        self.name = str(getattr(given, "name", where))
        self._given = given
        self._machine = machine
        self._where = f"sim_workload() of {where}"
        self._made: set[bytes] = set()
        self.machine()

    def machine(self) -> StateMachine:
        """See ``Workload``. Raises ``ConfigError`` if another class than the one that was asked for would be tested."""
        made = users_own(f"machine() of what {self._where} returns fails", self._given.machine)
        if not isinstance(made, self._machine):
            what = f"the class {made.__name__} itself" if isinstance(made, type) else f"a {type(made).__name__}"
            raise ConfigError(
                f"machine() of what {self._where} returns gives {what}, and {self._machine.__name__} is asked for: let "
                "it make one of those, or name the other class."
            )
        return made

    def command(self, random: random_module.Random, client: int, number: int) -> bytes:
        """See ``Workload``. Raises ``ConfigError`` for what is no command, or was one before."""
        made = self._given.command(random, client, number)
        if type(made) is not bytes:
            raise ConfigError(f"command() of what {self._where} returns gives a {type(made).__name__}, not bytes.")
        if len(made) > COMMAND_BYTES_MAX:
            raise ConfigError(
                f"command() of what {self._where} returns makes one of {len(made):,} bytes; simulated commands have at "
                f"most {COMMAND_BYTES_MAX:,}."
            )
        if made in self._made:
            raise ConfigError(
                f"command() of what {self._where} returns makes {made!r:.100} twice. No two commands of a life may be "
                "equal, or one that ran twice could not be told: put client and number into each."
            )
        self._made.add(made)
        return made

    def query(self, random: random_module.Random, client: int) -> bytes:
        """See ``Workload``. Raises ``ConfigError`` for what is no query."""
        made = self._given.query(random, client)
        if type(made) is not bytes:
            raise ConfigError(f"query() of what {self._where} returns gives a {type(made).__name__}, not bytes.")
        return made


def load_workload(state_machine: str | None) -> Workload:
    """The workload for ``module:Class``, or the default one for None.

    Raises
    ------
    ConfigError: the name is not of that form, or there is no state machine of that name.
    """
    if state_machine is None:
        return RegisterWorkload()
    machine = type(load_state_machine(state_machine))
    module = importlib.import_module(state_machine.partition(":")[0])
    if hasattr(module, "sim_workload"):
        given = users_own(f"sim_workload() of {module.__name__} fails", module.sim_workload)
        return UsersWorkload(given, machine, module.__name__)
    return BytesWorkload(state_machine, machine)
