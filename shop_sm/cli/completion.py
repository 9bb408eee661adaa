"""``shop completion``: print a shell completion script."""

from replog.cli.kit import Shell, print_completion

from .app import build_app


def completion(shell: Shell, /) -> None:
    """Print a shell's completion script on stdout, and installation instructions on stderr.

    Example: `shop completion bash`

    Args:
        shell: The shell to generate the script for.
    """
    print_completion(build_app(), shell)
