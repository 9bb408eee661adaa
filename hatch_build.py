"""Build hooks: the manual inside the wheel, and the front page as a package index shows it.

An index has the text of README.md and none of the files beside it: a picture would be a dead frame and a relative link
a dead end. A link's words stay; what is behind it is told by its path.
"""

import os
import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface
from hatchling.metadata.plugin.interface import MetadataHookInterface

MANUAL_PATTERNS = ("docs/**/*", "examples/**/*", "[A-Z]*.md", "shop_sm/**/README.md")
MANUAL_ENDINGS = (
    ".md",
    ".svg",
    ".png",
    ".py",
    ".js",
    ".sh",
    ".toml",
    ".json",
    ".yaml",
    ".yml",
    ".service",
    "Dockerfile",
)
PICTURE = re.compile(r"!\[[^\]]*\]\([^)]+\)\n*")
RELATIVE_LINK = re.compile(r"\[([^\]]+)\]\((?!\w+:)([^)]+)\)")


def for_an_index(text: str) -> str:
    """README.md without pictures and relative links."""
    return RELATIVE_LINK.sub(_words, PICTURE.sub("", text))


def _words(link: re.Match[str]) -> str:
    words, path = link.groups()
    return f"`{path}`" if words == path else f"{words} (`{path}`)"


def _ignored_by_git(root: Path) -> list[str]:
    """Return a pattern for each ignored path of a checkout. hatchling itself reads only the top ``.gitignore``."""
    if not ((root / ".git").exists() and shutil.which("git")):
        return []
    command = ["git", "ls-files", "-z", "--others", "--ignored", "--exclude-standard", "--directory"]
    listed = subprocess.run(command, cwd=root, stdout=subprocess.PIPE, check=False).stdout  # git may distrust the owner
    return ["/" + re.sub(r"[][*?\\ ]", r"\\\g<0>", name) for name in os.fsdecode(listed).split("\0") if name]


class FrontPage(MetadataHookInterface):
    """Gives the wheel its readme."""

    def update(self, metadata: dict[str, Any]) -> None:
        text = (Path(self.root) / "README.md").read_text(encoding="utf-8")
        metadata["readme"] = {"content-type": "text/markdown", "text": for_an_index(text)}


class Manual(BuildHookInterface):
    """Copies the manual and the files that it links to into the wheel, because messages cite its pages."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if version != "editable":
            self.build_config.target_config.setdefault("exclude", []).extend(_ignored_by_git(Path(self.root)))
            for path in (path for pattern in MANUAL_PATTERNS for path in Path(self.root).glob(pattern)):
                name = path.relative_to(self.root).as_posix()
                is_wanted = name.endswith(MANUAL_ENDINGS) and path.name != "conf.py"
                if is_wanted and not self.build_config.path_is_excluded(name):  # force_include bypasses exclusions
                    build_data["force_include"][str(path)] = f"replog/{name}"
