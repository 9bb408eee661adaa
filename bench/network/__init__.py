"""The trials of ``bench network``, and the emulated regions in which they run."""
