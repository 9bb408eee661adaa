"""The names of the files in which a node keeps what it knows of runaway calls (``node.runtime.call_record``).

None is fsynced, and each may be lost or deleted. None holds an application's data.
"""

from typing import Final

NOTE_FILE: Final = "running-call"
STACK_FILE: Final = "crash-stack"
INCIDENTS_FILE: Final = "runaway-calls"
