"""Generate shell completion scripts for bash, zsh and fish, with instructions to install them."""

import sys
from typing import Literal

import cyclopts

from .printing import print_note, to_stdout

Shell = Literal["bash", "zsh", "fish"]

_DIRECTORIES = {
    "bash": "~/.local/share/bash-completion/completions",
    "zsh": "~/.zfunc",
    "fish": "~/.config/fish/completions",
}
_FILES = {"bash": "{0}", "zsh": "_{0}", "fish": "{0}.fish"}
_ZSH_SETUP = "in ~/.zshrc: fpath=(~/.zfunc $fpath); autoload -Uz compinit; compinit"


def print_completion(app: cyclopts.App, shell: Shell) -> None:
    """Print the completion script of ``app`` on stdout, and how to install it on stderr."""
    name = app.name[0]
    script = app.generate_completion(shell=shell).rstrip()
    with to_stdout():
        sys.stdout.write(f"{script}\n{_zsh_footer(name)}\n" if shell == "zsh" else f"{script}\n")
    folder = _DIRECTORIES[shell]
    file = _FILES[shell].format(name)
    print_note(("next:", "bold"), f"  mkdir -p {folder}; {name} completion {shell} > {folder}/{file}")
    if shell == "zsh":
        print_note(("next:", "bold"), f"  {_ZSH_SETUP}")


def _zsh_footer(name: str) -> str:
    """Return the footer that lets the zsh script work both when autoloaded from ``$fpath`` and when sourced.

    An autoloaded file is the body of the completion function, so it must run the completion. A sourced file must
    register the function with ``compdef``.
    """
    function = f"_cyclopts_{name}"
    return f'if [[ $funcstack[1] == _{name} ]]; then\n  {function} "$@"\nelse\n  compdef {function} {name}\nfi'
