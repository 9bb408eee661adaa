"""What an import tells the user about a file: errors that stop it, and notes about how it was read."""

import bisect

from replog.errors import ConfigError

LINES_NAMED_MAX = 5


class FileError(ConfigError):
    """A file cannot be imported. ``details`` has one message for each of its first invalid lines."""

    def __init__(self, message: str, details: list[str] | None = None) -> None:
        super().__init__(message)
        self.details = details or []


class LineMessages:
    """Collects messages about lines of an imported file. It counts all, but keeps only the first ``kept_max``."""

    def __init__(self, kept_max: int = 1_000) -> None:
        self.count = 0
        self._kept_max = kept_max
        self._kept: list[tuple[int, str]] = []

    def add(self, line: int, text: str) -> None:
        self.count += 1
        bisect.insort(self._kept, (line, text))
        del self._kept[self._kept_max :]

    def texts(self) -> list[str]:
        more = self.count - len(self._kept)
        texts = [f"line {line}: {text}" for line, text in self._kept]
        if more:
            texts.append(f"and {more:,} more")
        return texts


class Findings:
    """The errors and notes of one file. Its memory use does not depend on the size of the file."""

    def __init__(self) -> None:
        self.errors = LineMessages(20)
        self._notes: dict[str, tuple[int, list[int]]] = {}

    def note(self, text: str, line: int = 0, lines_named_max: int = LINES_NAMED_MAX) -> None:
        """Record a warning about the imported file, or about one line. Equal warnings are reported once."""
        count, lines = self._notes.get(text, (0, []))
        if line and len(lines) < lines_named_max:
            bisect.insort(lines, line)
        self._notes[text] = count + 1, lines

    def notes(self) -> list[str]:
        texts = []
        for text, (count, lines) in self._notes.items():
            more = f" and {count - len(lines):,} more" if count > len(lines) else ""
            noun = "lines" if count > 1 else "line"
            numbers = ", ".join(map(str, lines))
            where = f"{noun} {numbers}{more}: " if lines else ""
            texts.append(where + text)
        return texts

    def check(self) -> None:
        """Raise ``FileError`` if any line is invalid."""
        if self.errors.count:
            first, *others = self.errors.texts()
            raise FileError(first, others)
