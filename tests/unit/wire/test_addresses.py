"""Settings, commands and clients parse addresses and node names identically."""

import pytest

import replog
from replog.cli.kit import parse_endpoints
from replog.cli.node.init import parse_members
from replog.config import ReplicaConfig
from replog.errors import ConfigError
from replog.paxos.ballot import NODE_MAX, node_name, parse_node
from replog.wire.addresses import check_address, check_member_address, split_address

ADDRESSES = {
    "127.0.0.1:7101": ("127.0.0.1", 7101),
    "node-1.example:1": ("node-1.example", 1),
    "under_score:65535": ("under_score", 65535),
    "[::1]:7101": ("::1", 7101),
    "[fe80::1%lo]:7101": ("fe80::1%lo", 7101),
    "bücher.example:7101": ("xn--bcher-kva.example", 7101),
}
NO_ADDRESSES = (
    "[fe80::1]:7101", "a:7101 b:7101", "a:7101;b:7101", "a:7101:7101",
    "http://127.0.0.1:7101", "https://host", "a/b:7101", "$HOST:7101", "ann@host:7101", "bücher/:7101",
    "", "host", ":7101", "host:", "host:0", "host:65536", "host:99999", "host:x", "host:\u0663", "host:" + "9" * 5000,
    "::1:7101", "[]:7101", "[::1:7101", "[host]:7101", "a..b:7101", ".:7101", "x" * 64 + ":7101",
    "127.1:7101", "10.0.0.256:7101", "010.0.0.1:7101", "10.0.0:7101", "0:7101", "host.1:7101",
    "my\u2011host:7101", "\u2603.net:7101", "ho st:7101", "ho\0st:7101", "\u200bhost:7101", "ho\x1b[1mst:7101",
)  # fmt: skip


@pytest.mark.parametrize("address", ADDRESSES)
def test_host_names_ipv4_and_bracketed_ipv6_addresses_are_valid(address: str) -> None:
    """Host names, IPv4 and bracketed IPv6 addresses are valid. A non-ASCII name is converted to its IDNA form."""
    assert check_address(address) == address
    assert split_address(address) == ADDRESSES[address]


@pytest.mark.parametrize("address", NO_ADDRESSES)
def test_an_invalid_address_is_refused_with_an_example(address: str) -> None:
    """A bad port, a missing host or port, unbracketed IPv6 or an invalid name gives an error with an example."""
    with pytest.raises(ValueError, match=r"like .*:7101") as refused:
        check_address(address)
    assert not isinstance(refused.value, UnicodeError)
    assert str(refused.value).startswith(repr(address)[:300])
    assert str(refused.value).endswith(".")


@pytest.mark.parametrize("address", ["host:99999", "my\u2011host:7101"])
async def test_client_config_and_cli_all_reject_an_invalid_address(address: str) -> None:
    """The client, the replica configuration and the command line all reject an invalid address up front."""
    with pytest.raises(ValueError, match="like 127"):
        async with replog.connect(["127.0.0.1:7101", address]):
            pass
    with pytest.raises(ValueError, match="like 127"):
        parse_endpoints(address)
    for setting in ({"members": {1: address}}, {"members": {1: "127.0.0.1:7101"}, "bind": address}):
        with pytest.raises(ValueError, match="like 127"):
            ReplicaConfig(data_dir="data", **setting)  # type: ignore[arg-type]


@pytest.mark.parametrize("address", ["0.0.0.0:7101", "[::]:7101", "[0::0]:7101"])
def test_a_wildcard_address_is_rejected_as_a_member_address(address: str) -> None:
    """A wildcard address is valid for binding, but as a member's address it would lead each peer to itself."""
    assert check_address(address) == address
    with pytest.raises(ValueError, match="is a wildcard bind address"):
        check_member_address(address)
    with pytest.raises(ValueError, match=r"n1: .* is a wildcard bind address"):
        ReplicaConfig(data_dir="data", members={"n1": address}, bind=address)
    with pytest.raises(ConfigError, match=r"n1: .* is a wildcard bind address"):
        parse_members([f"n1={address}"])


def test_two_members_with_the_same_address_are_rejected() -> None:
    """A duplicate address is rejected when the data directory is formatted, before the node is ever started."""
    with pytest.raises(ConfigError, match="n2: another member also has h:1"):
        parse_members(["n1=h:1", "n2=h:1"])


@pytest.mark.parametrize(("text", "node"), [("n1", 1), ("7", 7), (" n03 ", 3), (f"n{NODE_MAX - 1}", NODE_MAX - 1)])
def test_a_node_id_parses_with_or_without_the_n_prefix(text: str, node: int) -> None:
    """The prefix ``n`` is optional, and a formatted node name parses back to the same id."""
    assert parse_node(text) == node
    assert parse_node(node_name(parse_node(text))) == node


@pytest.mark.parametrize(
    "text", ["", "n", "n0", "0", "-1", "nn1", "n1.5", "n\u00b2", "n\u0661", f"n{NODE_MAX}", "9" * 5000]
)
def test_an_invalid_node_id_is_refused(text: str) -> None:
    """Zero, signs, non-ASCII digits and ids from ``NODE_MAX`` upwards are rejected.

    ``NODE_MAX`` itself would leave no next unused id.
    """
    with pytest.raises(ValueError, match="is not a node id; write n1"):
        parse_node(text)
