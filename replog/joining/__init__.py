"""Who belongs to a running cluster: a directory for a newcomer, and changes as people ask for them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from replog.errors import ConfigError

from .join import Rejoined as Rejoined
from .join import check_cluster as check_cluster
from .join import join_directory as join_directory
from .join import rejoin_directory as rejoin_directory

if TYPE_CHECKING:
    from replog.pki.ca import Authority


def making() -> type[Authority]:
    """What makes certificates. Raises ``ConfigError``: the library that it needs is not installed."""
    try:
        from replog.pki.ca import Authority
    except ImportError as error:
        raise ConfigError(
            f"certificates are made with the library cryptography ({error}); install it: pip install 'replog[tls]'. "
            "Nodes and clients run without it."
        ) from None
    return Authority
