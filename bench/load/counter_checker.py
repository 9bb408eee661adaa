"""Check the counter values in a caller's replies for lost and duplicated commands."""

import attrs


@attrs.define
class Ledger:
    """Tracks the expected counter value of one caller, which has one command in flight at a time.

    Attributes:
        answered: The number of acknowledged commands.
        unknown: The number of commands with an unknown outcome, which may have been applied or may be later.
        seen: The counter value in the latest reply.
        lost: The number of commands found to be lost, each counted once.
        doubled: The number of commands found to be applied twice, each counted once.
    """

    answered: int = 0
    unknown: int = 0
    seen: int = 0
    lost: int = 0
    doubled: int = 0

    def on_answer(self, count: int) -> None:
        """Record an acknowledged command, and check the counter value in its reply."""
        self.answered += 1
        self._check(count, lowest=self.seen + 1)

    def on_unknown(self) -> None:
        """Record a command whose outcome is unknown: it may have been applied, or may be applied later."""
        self.unknown += 1

    def on_read(self, count: int) -> None:
        """Check a counter value that was read after all acknowledged commands."""
        self._check(count, lowest=self.seen)

    def _check(self, count: int, *, lowest: int) -> None:
        highest = self.answered + self.unknown + self.doubled - self.lost
        self.lost += max(0, lowest - count)
        self.doubled += max(0, count - highest)
        self.seen = count
