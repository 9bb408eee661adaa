"""Whatever bytes may come over a link, and whatever order things may happen in: ``make fuzz``."""
