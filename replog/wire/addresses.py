"""Parses and validates ``host:port`` and ``[ipv6]:port`` addresses, without DNS lookups."""

import ipaddress

lazy import idna

PORT_MAX = 2**16 - 1
_WILDCARD_HOSTS = ("0.0.0.0", "::")
_PORT_DIGITS_MAX = len(str(PORT_MAX))
_IPV6_CHARACTERS = frozenset("0123456789abcdefABCDEF:.")


def check_address(address: str) -> str:
    """Validate ``address`` and return it as a plain ``str``, because the wire encoders reject subclasses.

    Raises:
        ValueError: The address is not ``host:port`` or ``[ipv6]:port``, or the host name is invalid.
    """
    split_address(address)
    return str.__str__(address)


def check_member_address(address: str) -> str:
    """Validate a member's advertised address, like ``check_address``.

    Raises:
        ValueError: The address is invalid, or is a wildcard such as 0.0.0.0, at which each node would reach itself.
    """
    host, port = split_address(address)
    if host in _WILDCARD_HOSTS:
        raise ValueError(
            f"{address!r} is a wildcard bind address, which other hosts cannot connect to. Use an address at which "
            f"they can reach the node, like 10.0.0.1:{port}."
        )
    return check_address(address)


def split_address(address: str) -> tuple[str, int]:
    """Return the host and port of ``address``. The host is ASCII and has no brackets, ready for a DNS lookup.

    Raises:
        ValueError: The address is not ``host:port`` or ``[ipv6]:port``, or the host name is invalid.
    """
    if "://" in address:
        raise ValueError(f"{address!r:.300} is a URL; write its host and port alone, like 127.0.0.1:7101.")
    host, _, port = address.rpartition(":")
    is_bracketed = host.startswith("[") and host.endswith("]")
    if ":" in host and not is_bracketed:
        if set(host.partition("%")[0]) <= _IPV6_CHARACTERS:
            raise ValueError(f"{address!r:.300}: write an IPv6 address in brackets, like [::1]:7101.")
        raise ValueError(f"{address!r:.300} is more than one host:port; separate them with commas, like a:7101,b:7101.")
    is_number = port.isascii() and port.isdigit() and len(port) <= _PORT_DIGITS_MAX
    is_port = is_number and 0 < int(port) <= PORT_MAX
    if not host or not is_port:
        raise ValueError(f"{address!r:.300} is not host:port, like 127.0.0.1:7101; ports are 1 to {PORT_MAX}.")
    try:
        return (_ipv6(host[1:-1]) if is_bracketed else _ascii(host)), int(port)
    except ValueError as error:
        why = error.__cause__ or error  # the idna codec wraps the original error
        raise ValueError(f"{address!r:.300}: invalid host name ({why}). Use an address like 127.0.0.1:7101.") from None


def _ipv6(text: str) -> str:
    found = ipaddress.IPv6Address(text)
    if found.is_link_local and not found.scope_id:
        raise ValueError("a link-local address must name its interface, as in fe80::1%eth0")
    return str(found)


def _ascii(host: str) -> str:
    """Return ``host`` in ASCII, encoding other characters with IDNA 2008 as trio and anyio do.

    A name that ends in a number must be a strict IPv4 address. The resolver would otherwise read 10.1 as 10.0.0.1, and
    010.0.0.1 as 8.0.0.1.
    """
    if any(character.isspace() or not character.isprintable() for character in host):
        raise ValueError("host names with blanks or invisible characters are not allowed")
    punctuation = "".join(character for character in host if character.isascii() and not character.isalnum())
    if punctuation.strip("-._"):
        raise ValueError(f"host names with {punctuation.strip('-._')[0]!r} are not allowed")
    if not host.isascii():
        return idna.encode(host, uts46=True).decode()
    if host.rpartition(".")[2].isdigit():
        return str(ipaddress.IPv4Address(host))
    return host.encode("idna").decode()  # as Python's own lookup does: no empty label, none above 63 characters


def split_listen_address(address: str) -> tuple[str, int]:
    """Split an address like ``split_address``, and also accept port 0, for which the system chooses a free port."""
    if not address.endswith(":0"):
        return split_address(address)
    host, _ = split_address(address.removesuffix("0") + "1")
    return host, 0
