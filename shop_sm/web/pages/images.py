"""Product images: HTTPS URLs, and tinted SVG templates with which the demo needs no external resources."""

import re
from pathlib import Path
from string import Template

from shop_sm.web.problems import Problem

PICTURE_NAME = re.compile(r"([a-z]+)-([0-9a-f]{6})\.svg")
HTTPS_URL = re.compile(r"https://[\w-]+(\.[\w-]+)*(:[0-9]{1,5})?[/?].+", re.IGNORECASE)
_FOLDER = Path(__file__).parents[1] / "drawings"
DRAWINGS = {path.stem: Template(path.read_text("utf-8")) for path in _FOLDER.glob("*.svg")}


def parse_picture_url(text: str) -> str:
    """Return an image URL, or an empty string for none. Raises ``Problem`` if the pages could not load it."""
    url = text.strip()
    is_drawing = url.startswith("/pictures/") and picture(url.removeprefix("/pictures/")) is not None
    if not url or is_drawing or HTTPS_URL.fullmatch(url):
        return url
    drawings = ", ".join(sorted(DRAWINGS))
    advice = f"Start it with https://, or name a drawing ({drawings}) as in /pictures/tin-2f6b4f.svg."
    raise Problem(422, "InvalidField", f"The shop cannot show an image from this URL. {advice}")


def picture(name: str) -> str | None:
    """Return the SVG for a name such as ``tin-2f6b4f.svg`` (drawing and hex colour), or None for an unknown name."""
    match = PICTURE_NAME.fullmatch(name)
    if match is None or match.group(1) not in DRAWINGS:
        return None
    colour = match.group(2)
    return DRAWINGS[match.group(1)].substitute(
        colour=f"#{colour}",
        dark=mixed(colour, 0, 0.32),
        light=mixed(colour, 255, 0.26),
        pale=mixed(colour, 250, 0.80),
        paler=mixed(colour, 250, 0.90),
    )


def mixed(colour: str, other: int, share: float) -> str:
    """Blend a hex colour with the grey level ``other`` (0 to 255), which gets the weight ``share``."""
    parts = (int(colour[index : index + 2], 16) for index in (0, 2, 4))
    blended = (round(part * (1 - share) + other * share) for part in parts)
    return "#" + "".join(f"{part:02x}" for part in blended)
