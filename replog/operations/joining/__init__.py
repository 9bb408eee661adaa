"""Add, replace and remove nodes of a running cluster, and prepare the data directory of a new node."""

from replog.errors import ConfigError
lazy from replog.operations.pki.ca import Authority

from .join import Rejoined as Rejoined
from .join import check_cluster as check_cluster
from .join import join_directory as join_directory
from .join import rejoin_directory as rejoin_directory


def load_authority_class() -> type[Authority]:
    """Import and return the certificate authority class. Raises ``ConfigError`` if ``cryptography`` is missing."""
    try:
        from replog.operations.pki.ca import Authority
    except ImportError as error:
        raise ConfigError(
            f"creating certificates requires the cryptography package ({error}); run: pip install 'replog[tls]'. "
            "Nodes and clients do not need it."
        ) from None
    return Authority
