"""Bring the generated parts of ``docs/reference`` up to date."""

from .pages import PAGES, regenerated

for path in PAGES:
    path.write_text(regenerated(path))
