"""Records whether replog owns this process or runs inside a host program.

``replog serve`` owns its process and may tune it, for example by raising the limit of open files. An embedded replica
leaves such settings to its host (docs/reference/embedding-rules.md).
"""

_is_dedicated = False


def dedicate_process() -> None:
    """Declare that this process runs one replica and nothing else."""
    global _is_dedicated
    _is_dedicated = True


def is_process_dedicated() -> bool:
    """Return whether this process runs only a replica, so that replog may change process-wide settings."""
    return _is_dedicated
