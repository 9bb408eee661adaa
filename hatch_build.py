"""Build hooks: the manual inside the wheel, and the front page as a package index shows it.

An index has the text of README.md and none of the files beside it: a picture would be a dead frame and a relative link
a dead end. A link's words stay; what is behind it is told by its path.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface
from hatchling.metadata.plugin.interface import MetadataHookInterface

MANUAL_PATTERNS = ("docs/**/*", "examples/**/*", "[A-Z]*.md", "shop_sm/**/README.md")
MANUAL_ENDINGS = (".md", ".svg", ".png", ".py", ".sh", ".toml", ".json", ".yaml", ".yml", ".service", "Dockerfile")
PICTURE = re.compile(r"!\[[^\]]*\]\([^)]+\)\n*")
RELATIVE_LINK = re.compile(r"\[([^\]]+)\]\((?!\w+:)([^)]+)\)")


def for_an_index(text: str) -> str:
    """README.md without pictures and relative links."""
    return RELATIVE_LINK.sub(_words, PICTURE.sub("", text))


def _words(link: re.Match[str]) -> str:
    words, path = link.groups()
    return f"`{path}`" if words == path else f"{words} (`{path}`)"


class FrontPage(MetadataHookInterface):
    """Gives the wheel its readme."""

    def update(self, metadata: dict[str, Any]) -> None:
        text = (Path(self.root) / "README.md").read_text(encoding="utf-8")
        metadata["readme"] = {"content-type": "text/markdown", "text": for_an_index(text)}


class Manual(BuildHookInterface):
    """Copies the manual and the files that it links to into the wheel, because messages cite its pages."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if version != "editable":
            for path in (path for pattern in MANUAL_PATTERNS for path in Path(self.root).glob(pattern)):
                if path.name.endswith(MANUAL_ENDINGS) and path.name != "conf.py":
                    build_data["force_include"][str(path)] = f"replog/{path.relative_to(self.root).as_posix()}"
