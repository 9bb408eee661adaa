"""Make the commands in printed advice reach the cluster that the user named.

Advice comes from many places, including the nodes, which do not know the user's endpoints. Pasted without them, a
command would change whichever cluster the shell's environment or the default ports name.
"""

from __future__ import annotations

import re
import shlex
from contextvars import ContextVar

named_endpoints: ContextVar[tuple[str, ...]] = ContextVar("named_endpoints", default=())
"""The endpoints that the running command got from ``--endpoints`` or the environment; empty for the default ones."""

_CHANGING = (
    r"replog (join|rejoin|submit|leader|call [^`]+|compact(?! [^-])|log append|timer cancel|table (import|set|delete))",
    r"replog (member (add|promote|remove|replace|set-address)|upgrade (finalize|activate|abort|reindex|proceed))",
    r"shop (customer|order|product|stock) (?!list|show|export)\w+",
)
_QUOTED = re.compile(rf"`(?![^`]*--endpoints)(({'|'.join(_CHANGING)})( [^`]*)?)`")


def with_endpoints(advice: str) -> str:
    """Add the user's endpoints to each command in ``advice`` that is in backticks and can change a cluster."""
    named = ",".join(named_endpoints.get())
    return _QUOTED.sub(lambda found: f"`{found[1]} --endpoints {shlex.quote(named)}`", advice) if named else advice
