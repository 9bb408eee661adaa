"""Check that every replica supports this release's commands, for safe rolling upgrades.

An older replica rejects a command with an unknown field as malformed while newer replicas apply it, and their states
diverge. Clients therefore query each replica's version before they send commands.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

import anyio
import attrs
import msgspec

import replog
from replog.errors import CommandFailed, Refused, ReplogError

from .answers import CommandsAnswer, decode_answer
from .client import Consistency, Reply
from .commands import COMMANDS_VERSION
from .queries import CommandsQuery, encode_query

if TYPE_CHECKING:
    from replog import Client

LOGGER = logging.getLogger(__name__)
ANSWERED_WITHIN_S = 2.0
SURVEY_INTERVAL_S = 1.0
HANGS = "accepts connections but does not answer"
"""The phrase by which an error from ``replog.ask_status`` identifies a hung replica."""
HANGING_POLLS_MAX = 10
"""How many times a hung replica is polled before it is treated as down."""


@attrs.frozen
class Survey:
    """The result of asking every replica for its shop version, to check that it supports this release's commands.

    Attributes:
        older: The members that run an older version.
        silent: The members that did not respond.
        hanging: The members that accepted the connection but did not respond; a subset of ``silent``.
    """

    older: tuple[str, ...]
    silent: tuple[str, ...]
    hanging: tuple[str, ...] = ()

    @property
    def advice(self) -> str:
        """A message that names the replicas to upgrade, or an empty string if none is outdated."""
        where = ", ".join(self.older)
        if not where:
            return ""
        return f"an older shop_sm:Shop, or none, runs on {where}; upgrade all replicas first, then the clients"


async def active_version(log: Client, timeout_s: float = 10.0) -> int:
    """Return the shop's state machine version in force. Raises ``Unavailable`` if no leader answers in time."""
    await log.query(encode_query(CommandsQuery()), timeout=timeout_s)  # a new cluster has no version before its leader
    return (await log.status(timeout=timeout_s)).versions.machine_version


async def survey_replicas(log: Client, timeout_s: float) -> Survey:
    """Query every replica's shop version. Raises ``Unavailable`` if the membership cannot be read in time.

    Each replica gets only part of ``timeout_s``, so that a hung replica leaves time for sending the command.
    """
    members = await log.members(is_stale=True, timeout=timeout_s)
    cluster_id = (await log.status(timeout=timeout_s)).cluster_id
    within_s = min(ANSWERED_WITHIN_S, timeout_s / 4)
    found: dict[str, list[str]] = {"older": [], "silent": [], "hanging": []}

    async def check(name: str, address: str) -> None:
        try:
            status = await replog.ask_status(address, timeout=within_s)
            if status.cluster_id != cluster_id:  # another cluster's node now uses this member's address
                found["silent"].append(name)
                return
            answer = await replog.ask_query(address, encode_query(CommandsQuery()), timeout=within_s)
            if not knows_commands(answer.reply):
                found["older"].append(name)
        except CommandFailed:  # the replica predates CommandsQuery
            found["older"].append(name)
        except ReplogError as error:
            found["silent"].append(name)
            if HANGS in str(error):
                found["hanging"].append(name)

    async with anyio.create_task_group() as tasks:
        for name, address in members.addresses.items():
            if address and name not in members.witnesses:  # witnesses run no state machine
                tasks.start_soon(check, name, address)
    return Survey(**{what: tuple(sorted(names)) for what, names in found.items()})


def knows_commands(reply: bytes) -> bool:
    """Return whether a reply to ``CommandsQuery`` shows that the replica supports all of this release's commands."""
    try:
        answer = decode_answer(reply)
    except msgspec.DecodeError:
        return False
    return isinstance(answer, CommandsAnswer) and answer.version >= COMMANDS_VERSION


async def other_machine(log: Client, timeout_s: float) -> str:
    """Return the cluster's state machine as ``module:Class`` if it is no shop. Return "" if it is one, or may be.

    A subclass or a wrapper of the shop can have any name, so the answer to a query decides. A shop that is too old for
    that query reports no name.
    """
    machine = ""
    try:
        machine = (await log.status(timeout=timeout_s)).versions.machine
        reply = await log.query(encode_query(CommandsQuery()), timeout=timeout_s)
    except CommandFailed:
        return machine
    except ReplogError:
        return ""
    return "" if knows_commands(reply) else machine


async def wait_for_replicas(log: Client) -> None:
    """Wait until no reachable replica runs an older shop version, and for a limited time for hung replicas.

    Logs a warning that names the replicas being waited for and those that did not respond.
    """
    logged = ""
    hung = 0
    while obstacle := await reason_to_wait(log, is_patient=hung < HANGING_POLLS_MAX):
        hung += obstacle.endswith(HANGS)
        if obstacle != logged:
            LOGGER.warning("waiting for the replicas before sending commands: %s", obstacle)
        logged = obstacle
        await anyio.sleep(SURVEY_INTERVAL_S)


async def reason_to_wait(log: Client, *, is_patient: bool) -> str:
    """Return why this client must not send commands yet (an outdated or hung replica), or an empty string if it may.

    An unresponsive replica delays the client only briefly, because the replica may be down permanently.
    """
    try:
        found = await survey_replicas(log, 4 * ANSWERED_WITHIN_S)
    except ReplogError:
        return "no replica answers"
    if found.hanging and not found.older and is_patient:
        return f"{', '.join(found.hanging)} {HANGS}"
    if found.silent and not found.older:
        LOGGER.warning("%s did not answer; upgrade any older shop there before it rejoins", ", ".join(found.silent))
    return found.advice


class CheckedLog:
    """A replog client wrapper for short-lived programs that checks the replicas' versions before the first command.

    ``submit`` raises ``Refused`` while any replica runs an older shop version.
    """

    def __init__(self, log: Client) -> None:
        self._log = log
        self._is_checked = False

    async def submit(self, payload: bytes, *, timeout: float) -> Reply:  # noqa: ASYNC109 - replog.Client's name
        began_s = anyio.current_time()
        if not self._is_checked:
            advice = (await survey_replicas(self._log, timeout)).advice
            if advice:
                raise Refused(f"nothing was done: {advice}.")
            self._is_checked = True
        return await self._log.submit(payload, timeout=max(timeout - anyio.current_time() + began_s, timeout / 4))

    async def query(self, request: bytes, *, consistency: Consistency, timeout: float) -> bytes:  # noqa: ASYNC109
        return await self._log.query(request, consistency=consistency, timeout=timeout)


# Aliases for programs written against release 0.1.0.
HANGING_LOOKS = HANGING_POLLS_MAX
look_at_replicas = survey_replicas
what_is_in_the_way = reason_to_wait
