"""``QueryContext``: what a built-in query can use."""

from collections.abc import Callable

import attrs

from replog.service.class_members import Layout
from replog.service.context import Frame


@attrs.frozen
class QueryContext:
    """The service and the state that one built-in query sees.

    Attributes:
        layout: The members of the newest class, whichever version is active.
        frame: The state and the active version. A query that reads tables enters it.
        run_query: Runs an encoded request for one of the service's own queries, and returns its reply.
    """

    layout: Layout
    frame: Frame
    run_query: Callable[[bytes], bytes]
