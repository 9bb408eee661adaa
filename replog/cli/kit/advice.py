"""Make the commands in printed advice reach the cluster that the user named.

Advice comes from many places, including the nodes, which do not know the user's endpoints. Pasted without them, a
command would change whichever cluster the shell's environment or the default ports name.
"""

import re
import shlex
from contextvars import ContextVar

named_endpoints: ContextVar[tuple[str, ...]] = ContextVar("named_endpoints", default=())
"""The endpoints that the running command got from ``--endpoints`` or the environment; empty for the default ones."""

_CHANGING = (
    r"replog (join|rejoin|submit|leader|call [^`]+|compact(?! [^-])|log append|table (import|set|delete))",
    r"replog timer (cancel|retry)",
    r"replog (member (add|promote|remove|replace|set-address)|upgrade (activate|abort|reindex))",
    r"shop (customer|order|product|stock) (?!list|show|export)\w+",
)
_QUOTED = re.compile(rf"`(?![^`]*--endpoints)(({'|'.join(_CHANGING)})( [^`]*)?)`")
_WITHOUT_ARGUMENTS = re.compile(
    r"(replog ((re)?join|submit|(log|member|table|timer) [\w-]+)|shop \w+ (?!expire)\w+)"
    r"( --(?!all\b).*)?"
)
"""Matches a command that needs arguments, if the advice gives at most its flags."""


def with_endpoints(advice: str, *, is_ambiguous: bool = False) -> str:
    """Add the user's endpoints to each command in ``advice`` that is in backticks and can change a cluster.

    A command with endpoints looks ready to paste, so ``...`` marks the arguments that it still lacks.

    Args:
        is_ambiguous: The endpoints lead to several clusters. The user must choose, so add a placeholder instead.
    """
    named = "ADDRESS" if is_ambiguous else ",".join(named_endpoints.get())

    def complete(found: re.Match[str]) -> str:
        command = found[1]
        if _WITHOUT_ARGUMENTS.fullmatch(command):
            command += " ..."
        return f"`{command} --endpoints {shlex.quote(named)}`"

    return _QUOTED.sub(complete, advice) if named else advice
