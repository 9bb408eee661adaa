"""``replog bench``, and the closed-loop load that it shares with ``python -m bench quick``."""
