"""Phrases that several messages share."""


def shortened(text: str, length_max: int, mark: str = "..") -> str:
    """Cut a text to ``length_max`` characters, the last of which are then ``mark``."""
    if len(text) <= length_max:
        return text
    return text[: length_max - len(mark)] + mark


def counted(count: int, noun: str) -> str:
    """Return the count with its noun, as in "1 row" or "2,000 rows"."""
    return f"1 {noun}" if count == 1 else f"{count:,} {noun}s"
