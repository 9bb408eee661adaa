"""Whether others than this machine can reach a node: over links that nobody protects, or not at all where they have to.

Never: take a name for an address.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from ipaddress import ip_address

from replog.errors import ConfigError
from replog.node.settings import ReplicaConfig
from replog.storage.datadir.migration import began_in_first_release

UNPROTECTED = (
    "listens on {}, where others than this machine can reach it, and its links are neither encrypted nor does anybody "
    "prove who he is: whoever reaches that port can read, write, and pass for a node"
)
_STEP = (
    "Give it certificates ([tls]), let it listen on 127.0.0.1, or say that the network is yours alone: `replog serve "
    "--insecure`, or insecure = true at the top of its configuration"
)


def is_encrypted(config: ReplicaConfig) -> bool:
    """Whether every link of a node with these settings is encrypted, and proves who is at its other end."""
    return config.tls.mode == "required"


def open_hosts(hosts: Iterable[str]) -> list[str]:
    """Those of the numeric addresses that other machines can reach."""
    return [host for host in hosts if not ip_address(host.partition("%")[0]).is_loopback]


def why_alone(own: str, hosts: Sequence[str], others: Iterable[str]) -> str:
    """Why no other machine reaches a node that has members on some; empty: they do, or nobody can say.

    Debian gives a machine's own name an address on loopback (``/etc/hosts``), so that a node which is told to listen on
    that name hears itself alone.

    Parameters
    ----------
    own: the host of its address; an address on loopback is meant, and a name may not be.
    hosts: the numeric addresses that it stands for here, as far as that is known.
    others: the hosts of the other members.
    """
    is_meant = is_on_loopback(own) or all(host == own or is_on_loopback(host) for host in others)
    if is_meant or not hosts or open_hosts(hosts):
        return ""
    return (
        f"{own} stands for {' and '.join(hosts)} on this machine (/etc/hosts), where no other one reaches it; set "
        "bind, like 0.0.0.0:7101"
    )


def is_on_loopback(host: str) -> bool:
    """Whether it says so itself."""
    return host in ("localhost", "::1") or host.startswith("127.")


def check_exposure(node: str, hosts: Iterable[str], config: ReplicaConfig) -> str:
    """What there is to say at the start of a node that listens on these addresses; empty: nothing.

    Raises ``ConfigError`` if it would be open to strangers, and nobody said that this is meant.
    """
    exposed = open_hosts(hosts)
    if not exposed or is_encrypted(config):
        return ""
    told = f"{node} {UNPROTECTED.format(' and '.join(exposed))}"
    if config.insecure:
        return told
    if began_in_first_release(config.data_dir):
        return f"{told}. This is allowed only because the first release, which had no TLS, made its directory. {_STEP}"
    raise ConfigError(f"{told}. {_STEP}.")
