"""``replog completion``: print a shell completion script."""

from .app import build_app
from .kit.completion import Shell, print_completion


def completion(shell: Shell, /) -> None:
    """Print a shell's completion script to stdout, and installation instructions to stderr.

    Example: `replog completion bash`

    Args:
        shell: The shell to generate the script for.
    """
    print_completion(build_app(), shell)
