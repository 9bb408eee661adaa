"""Who may ask what of a node: one table from each kind of message to a role, and roles by who somebody is proved to be.

What stands in no table is refused, and so is who has no role: an answer with a sentence, never a closed link.

Never: look at what a message holds; trust a name that is not proved.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable, Mapping
from fnmatch import fnmatchcase
from typing import Final, get_args

import attrs

from replog.paxos.messages import Message
from replog.wire.client_messages import (
    ChangeMembersRequest,
    ClientMessage,
    FetchState,
    Follow,
    NoteSafe,
    Ping,
    Query,
    StatusRequest,
    Submit,
    TransferRequest,
)
from replog.wire.principal import Principal

from .client_link import ClientLink


class Role(enum.StrEnum):
    """What somebody may do."""

    READ = "read"
    """Query the state, follow the log, ask a node about itself."""
    WRITE = "write"
    """Submit commands."""
    BACKUP = "backup"
    """Read the state as a whole, with everybody's sessions, and tell what of it is kept elsewhere."""
    ADMIN = "admin"
    """Change the members, move leadership."""
    PEER = "peer"
    """Take part in the algorithm. Nobody is given it: nodes prove that they are nodes (``trust``)."""
    ANYBODY = "anybody"
    """Whoever is let in: there is nothing to give."""


ROLE_OF: Final[Mapping[type, Role]] = {
    Submit: Role.WRITE,
    Query: Role.READ,
    Follow: Role.READ,
    StatusRequest: Role.READ,
    FetchState: Role.BACKUP,
    NoteSafe: Role.BACKUP,
    TransferRequest: Role.ADMIN,
    ChangeMembersRequest: Role.ADMIN,
    Ping: Role.ANYBODY,
    **dict.fromkeys(get_args(Message), Role.PEER),
}
"""All that a node can be told, and the role that it takes."""

GIVEN: Final = frozenset({Role.READ, Role.WRITE, Role.BACKUP, Role.ADMIN})
"""The roles that ``[access]`` can give."""
TOLD: Final = tuple(role.value for role in Role if role in GIVEN)
"""The same in order, for sentences."""
ALL_ROLES: Final = GIVEN | {Role.PEER}
ANONYMOUS_PATTERN: Final = "anonymous"

Rules = Mapping[str, frozenset[Role]]

USUAL_RULES: Final[Rules] = {
    "client/*": frozenset({Role.READ, Role.WRITE}),
    "client/admin": GIVEN,
    ANONYMOUS_PATTERN: GIVEN,
}
"""Where nothing is said. Who comes without TLS is kept out by the network or by nobody, so he may what he always
might."""


def roles_of(principal: Principal, rules: Rules) -> frozenset[Role]:
    """Everything that somebody may do: the roles of all patterns that match his name.

    A node holds the whole state and writes the log, so there is nothing to refuse it. Where links without TLS are taken
    at all, whoever comes over one may be a node.
    """
    if principal.kind == "node":
        return ALL_ROLES
    name = str(principal)
    given = [roles for pattern, roles in (rules or USUAL_RULES).items() if fnmatchcase(name, pattern)]
    return frozenset[Role]().union(*given, () if principal.kind else (Role.PEER,))


def role_for(message: ClientMessage) -> Role | None:
    """What it takes to ask this; None: nobody may. A change that is only tried out is a question, and what a node has
    heard of others is a node's."""
    if type(message) is ChangeMembersRequest and message.is_dry_run:
        return Role.READ
    if type(message) is StatusRequest and message.part == "memory":
        return Role.PEER
    return ROLE_OF.get(type(message))


@attrs.frozen(eq=False)
class Caller:
    """A client, as the node that serves it sees it.

    Parameters
    ----------
    name: whose certificate it holds, like ``client/shop-1``; empty if that is not proved.
    """

    link: ClientLink
    name: str
    roles: frozenset[Role]
    may_all: bool = attrs.field(init=False)
    """Nothing that a client can say needs to be looked at."""

    @may_all.default
    def _has_every_role(self) -> bool:
        return self.roles >= GIVEN

    def may(self, message: ClientMessage) -> bool:
        """Whether it has the role for this."""
        role = role_for(message)
        return role in self.roles or role is Role.ANYBODY

    @property
    def who(self) -> str:
        """For people."""
        return self.name or ANONYMOUS_PATTERN

    @property
    def tenant(self) -> str | int:
        """Who shares one part of the node with all his links; who proves no name is another one on each."""
        return self.name or self.link.number


def rules_checked(rules: Mapping[str, Iterable[str]]) -> dict[str, frozenset[Role]]:
    """Rules as they are configured.

    Raises
    ------
    TypeError: they are something else.
    ValueError: a pattern can match nobody, or what it gives is no list of roles that can be given.
    """
    if not isinstance(rules, Mapping):
        raise TypeError(f'access maps names to roles, like {{"client/shop-*": ["read", "write"]}}, not {rules!r:.100}')
    return {_pattern_checked(pattern): _roles_checked(pattern, roles) for pattern, roles in rules.items()}


def _pattern_checked(pattern: object) -> str:
    if pattern == ANONYMOUS_PATTERN or (isinstance(pattern, str) and pattern.startswith("client/") and pattern[7:]):
        return pattern
    step = (
        "a node may do everything, so there is nothing to give it"
        if str(pattern).startswith("node")
        else ('write "client/NAME", where * stands for anything, or "anonymous" for who proves no name')
    )
    raise ValueError(f"access: {pattern!r:.100} is nobody to whom roles are given; {step}.")


def _roles_checked(pattern: str, roles: object) -> frozenset[Role]:
    named = f"access: {pattern!r}"
    if isinstance(roles, str) or not isinstance(roles, Iterable):
        raise ValueError(f'{named} has {roles!r:.100}; roles are a list, like ["read", "write"]')
    given = frozenset(roles)
    if wrong := [role for role in given if role not in GIVEN]:
        raise ValueError(f"{named} has the role {wrong[0]!r:.100}; there are {', '.join(TOLD)}.")
    return frozenset(Role(role) for role in given)
