"""Where the manual is, for the messages that cite a page."""

import os.path
from typing import Final

_INSTALLED: Final = os.path.join(os.path.dirname(os.path.dirname(__file__)), "docs")
DOCS: Final = _INSTALLED if os.path.isdir(_INSTALLED) else "docs"
"""The folder of the pages: the copy that a wheel installs, or else the repository's."""
