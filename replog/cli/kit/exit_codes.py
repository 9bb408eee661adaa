"""The exit codes that all commands share, and the default advice for each error class."""

import enum


class ExitCode(enum.IntEnum):
    """Process exit codes. Scripts depend on these numbers, so their meanings never change.

    ``ReplogError.exit_code`` uses the same numbers. Each error class maps to exactly one code.
    """

    OK = 0
    BUG = 1
    """A bug in this program, or an invariant violation found by the simulator or an audit."""
    USAGE = 2
    """The command line, a setting, or a file that they name is invalid. Nothing was attempted."""
    UNREACHABLE = 3
    """No node, or no quorum, responded in time. The operation definitely did not take effect."""
    REFUSED = 4
    """A node or data directory rejected the operation, with a reason. It definitely did not take effect."""
    DAMAGED = 5
    """Stored data is corrupt, or the disk failed."""
    OUTCOME_UNKNOWN = 6
    """The operation may have taken effect. Check before retrying, unless the message says that a retry is safe."""
    INTERRUPTED = 130
    """The command was interrupted with Ctrl-C (128 + SIGINT, as in shells)."""
    PIPE_CLOSED = 141
    """The reader closed the output pipe, as in ``replog log tail | head`` (128 + SIGPIPE, as in shells)."""


NEXT_STEPS = {
    "Unavailable": "run `replog status` to see which nodes are up; it is safe to retry the command.",
    "Overloaded": "retry with fewer commands in flight; `replog status` shows which nodes are lagging.",
    "CommandTooLarge": "split the command, or raise command_bytes_max on every node.",
    "StorageFull": "delete data, or free disk space on the nodes that `replog status` reports as full.",
    "OutcomeUnknown": "check whether the command was applied; a retry may apply it twice unless it has its own id.",
    "SessionExpired": "check whether the command was applied before retrying; a new session cannot detect a duplicate.",
    "MemberRemoved": "if the removal was a mistake, keep the data directory and run `replog rejoin DIR --address "
    "HOST:PORT`. Otherwise the cluster no longer needs the directory.",
    "StateDiverged": "keep the data directory unchanged for diagnosis, and check the state machine for nondeterminism.",
}
"""Default advice by error class name, printed after ``next:`` when the error has no notes of its own."""
