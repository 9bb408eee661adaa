"""The reference pages and their generators. Text outside a page's two marker lines is written by hand."""

from collections.abc import Callable
from functools import partial
from pathlib import Path

from tests.repository.imports import ROOT

from . import api, commands, log_events, metrics, settings

BEGIN = "<!-- Begin of the part that `make map` generates. -->\n"
END = "<!-- End of the generated part. -->\n"
FOLDER = ROOT / "docs/reference"

PAGES: dict[Path, Callable[[], str]] = {
    FOLDER / "api.md": api.render,
    **{FOLDER / f"api/{page}.md": partial(api.render_topic, page) for page in api.TOPICS},
    FOLDER / "cli.md": commands.render,
    FOLDER / "log-events.md": log_events.render,
    FOLDER / "metrics.md": metrics.render,
    FOLDER / "settings.md": settings.render_common,
    FOLDER / "advanced-settings.md": settings.render_advanced,
}


def regenerated(path: Path) -> str:
    """Return the text of a page with its generated part brought up to date."""
    before, rest = path.read_text().split(BEGIN)
    _, after = rest.split(END)
    return f"{before}{BEGIN}\n{PAGES[path]().strip()}\n\n{END}{after}"
