"""The output of ``replog submit`` and ``replog query``."""

from typing import Any

import attrs

from replog.cli.inputs.payloads import shown
from replog.cli.kit.exit_codes import ExitCode
from replog.cli.kit.printing import print_json, print_line, print_note


@attrs.define(kw_only=True)
class ReplyPrinter:
    """Prints the outcome of each request in order, as text, hex or JSON.

    Attributes:
        is_many: Whether the requests are the lines of standard input.
        count: The number of outcomes so far.
    """

    is_hex: bool
    is_json: bool
    is_many: bool
    count: int = 0
    exit_code: ExitCode = ExitCode.OK

    def print_reply(self, reply: bytes, fields: dict[str, Any]) -> None:
        """Print a reply, or for ``--json`` its ``fields``."""
        self.count += 1
        if self.is_json:
            print_json(fields, is_line=self.is_many)
        else:
            print_line(shown(reply, is_hex=self.is_hex))

    def print_failure(self, text: str, fields: dict[str, Any], place: str = "") -> None:
        """Report a line that failed in the state machine. ``place`` follows its number, and ``fields`` are for JSON."""
        self.count += 1
        self.exit_code = ExitCode.REFUSED
        if self.is_json:
            print_json(fields | {"failed": text}, is_line=True)
        print_note(("failed:", "bold red"), f" line {self.count}{place}: {text}")
