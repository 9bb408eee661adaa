"""The status pages of ``replog dev`` keep their addresses from one run to the next."""

from replog.cli.node.dev import _DevOptions, _Session
from tests.ports import base_port


def addresses(session: _Session) -> list[str]:
    return [session._settings_of(node)["admin"]["address"] for node in ("n1", "n2", "n3")]


def test_a_later_run_has_the_same_addresses_and_a_simultaneous_one_has_others() -> None:
    options = _DevOptions(3, base_port(3), None, "shop_sm:Shop")
    first, beside, later = (_Session(options, None, is_json=True) for _ in range(3))
    with first._ports, beside._ports:
        usual = addresses(first)
        assert len({*usual, *addresses(beside)}) == 6
    with later._ports:
        assert addresses(later) == usual
