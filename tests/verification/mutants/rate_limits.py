"""Bugs in the limit on a tenant's request bytes per second."""

from .mutation import Change, Mutant

RATES = "node/clients/quotas.py"
DISPATCH = "node/driver/client_dispatcher.py"
TESTS = ("tests/unit/node/clients/test_byte_rate_limit.py",)


def _mutant(name: str, path: str, old: str, new: str) -> Mutant:
    return Mutant(name, 0, (Change(path, old, new),), tests=TESTS)


MUTANTS = (
    _mutant("tenant_bytes_per_s_max is ignored", DISPATCH, "options.tenant_bytes_per_s_max)", "0)"),
    _mutant(
        "the byte limit applies only together with a command limit",
        RATES,
        "bool(commands_per_s or bytes_per_s)",
        "bool(commands_per_s)",
    ),
    _mutant("the byte limit ignores a command's size", DISPATCH, "size = len(message.submission)", "size = 0"),
    _mutant(
        "the byte limit counts only the largest read of a message",
        DISPATCH,
        "size = sum(map(len, message.requests))",
        "size = max(map(len, message.requests), default=0)",
    ),
    _mutant("the byte limit ignores a watch's prefix", DISPATCH, "size = len(message.prefix)", "size = 0"),
    _mutant(
        "the byte limit applies to each connection of an identity",
        DISPATCH,
        "self._rates.take(caller.tenant,",
        "self._rates.take(caller.link.number,",
    ),
    _mutant(
        "the charges of the byte limit and the command limit add up",
        RATES,
        "max(commands * self._command_s, size * self._byte_s)",
        "commands * self._command_s + size * self._byte_s",
    ),
    _mutant("a refused request is charged to the rate limit", RATES, "        if is_free:\n", "        if True:\n"),
    _mutant(
        "an idle tenant saves up an unlimited allowance",
        RATES,
        "max(self._full_at_s.pop(tenant, now_s), now_s)",
        "self._full_at_s.pop(tenant, now_s)",
    ),
    _mutant(
        "the byte limit causes no backpressure",
        DISPATCH,
        "if self._rates.are_limited else 0.0",
        "if self._options.tenant_commands_per_s_max else 0.0",
    ),
)
