"""Inspects the state of an offline replay, for ``replog history``, ``replog bisect`` and rehearsals."""
