"""The ``[bootstrap]`` settings, and the label and addresses that follow from them."""

import socket
from collections.abc import Iterable
from typing import Any

import attrs

from replog.paxos.member_labels import check_label, host_label
from replog.paxos.option_validation import SECONDS_MAX
from replog.support.error_prefix import value_errors_about
from replog.wire.addresses import check_member_address

_text = attrs.validators.instance_of(str)


def as_entries(value: str | Iterable[str]) -> tuple[str, ...]:
    """Return the entries of a list of strings, or of one comma-separated string. Raises ``TypeError``."""
    parts: Any = value.split(",") if isinstance(value, str) else value
    if not isinstance(parts, list | tuple) or not all(isinstance(part, str) for part in parts):
        raise TypeError(f'must be a list of addresses, like ["web-0.web:7101", "web-1.web:7101"], not {value!r:.100}')
    return tuple(part.strip() for part in parts if part.strip())


def _parse_founders(entries: Iterable[str]) -> dict[str, str]:
    founders: dict[str, str] = {}
    for entry in entries:
        label, _, address = (part.strip() for part in entry.rpartition("="))
        with value_errors_about("founders has an invalid entry"):
            check_member_address(address)
            label = check_label(label) if label else host_label(address)
        if not label:
            raise ValueError(f"founders has no label for {address}; write it like web-0={address}")
        if label in founders or address in founders.values():
            raise ValueError(f"founders names {label if label in founders else address} twice; name each founder once")
        founders[label] = address
    return founders


@attrs.frozen(kw_only=True)
class BootstrapOptions:
    """Lets a node with an empty data directory found or join its cluster by itself: the ``[bootstrap]`` section.

    Raises:
        TypeError: A setting has the wrong type.
        ValueError: A setting is invalid, or the node's label or address does not follow from the settings.
    """

    cluster: str = attrs.field(default="", validator=_text)
    """The cluster's name, or its id as 32 hex digits. Setting it enables bootstrap mode."""
    founders: tuple[str, ...] = attrs.field(default=(), converter=as_entries)
    """The first voters, each as ``host:port`` or ``label=host:port``. The label defaults to the first component of the
    host name. A node with an empty directory asks these addresses whether the cluster exists. In an environment
    variable, commas separate the entries.
    """
    label: str = attrs.field(default="", validator=_text)
    """This node's stable name, such as ``web-0``. The default is the first component of the machine's host name."""
    address: str = attrs.field(default="", validator=_text)
    """The ``host:port`` at which others reach this node. The default is its entry in ``founders``. For another node it
    is the founders' common pattern: ``web-0.web:7101`` and ``web-1.web:7101`` give ``web-3.web:7101`` for ``web-3``.
    """
    may_found: bool = attrs.field(default=True, validator=attrs.validators.instance_of(bool))
    """Whether this node may found a cluster. With false, a cluster that lost every volume stays down instead of
    starting over empty.
    """
    founding_delay_s: float = attrs.field(default=5.0, validator=attrs.validators.ge(0.0))
    """How long an empty founder listens for surviving members, which are not founders, before it agrees to found."""

    def __attrs_post_init__(self) -> None:
        if self.founding_delay_s > SECONDS_MAX:
            raise ValueError(f"founding_delay_s must be at most {SECONDS_MAX:,.0f} seconds")
        if not (self.cluster or self.founders or self.label or self.address):
            return
        if not self.cluster.strip():
            raise ValueError("cluster is missing; bootstrap mode needs the cluster's name, the same on every node")
        if not self.founder_addresses:
            raise ValueError("founders is missing; list the first voters, like web-0.web:7101,web-1.web:7101")
        self._check_own()

    def _check_own(self) -> None:
        """Raise ``ValueError`` if this node's label or address is invalid, or if only one of them is a founder's."""
        with value_errors_about(f"label {'is invalid' if self.label else 'defaults to the host name'}"):
            label = check_label(self.own_label)
        if not self.own_address:
            raise ValueError(
                f"address is missing: this node's label {label} is not among the founders, so it has no default "
                "address; set address to its host:port, or set label to that of a founder"
            )
        with value_errors_about("address is invalid"):
            check_member_address(self.own_address)
        for founder, address in self.founder_addresses.items():
            if (founder == label) != (address == self.own_address):
                raise ValueError(
                    f"address is {self.own_address} for {label}, but founders has {founder}={address}; "
                    "this node's label and address must both match one founder, or neither may"
                )

    @property
    def is_enabled(self) -> bool:
        """Whether the node runs in bootstrap mode."""
        return bool(self.cluster)

    @property
    def founder_addresses(self) -> dict[str, str]:
        """Each founder's address by label, in the configured order."""
        return _parse_founders(self.founders)

    @property
    def own_label(self) -> str:
        """This node's label, with the default applied."""
        return self.label or socket.gethostname().partition(".")[0]

    @property
    def own_address(self) -> str:
        """This node's address, with the default applied. It is empty if there is no default."""
        founders = self.founder_addresses
        own = self.own_label
        if configured := self.address or founders.get(own):
            return configured
        suffixes = {at.removeprefix(label) if host_label(at) == label else "" for label, at in founders.items()}
        if len(suffixes) != 1 or "" in suffixes:
            return ""
        return own + suffixes.pop()
