"""Stop a node that has founded a second cluster, and keep it stopped until an operator chooses a cluster (B6)."""

from pathlib import Path
from typing import Final

from replog.errors import Refused
from replog.node.server import Node
from replog.storage.datadir.layout import formatting
from replog.storage.files.atomic import write_durably
from replog.support.file_status import exists

from .blank_start import pause

SECOND_CLUSTER_FILE: Final = "second-cluster"


async def stop_if_second_cluster(node: Node) -> None:
    """Wait until a handshake proves a second founding, record that in the data directory, and raise ``Refused``."""
    while not node.message_handler.handshake.has_met_first_cluster:
        await pause()
    path = node.config.data_dir
    with formatting(path):
        write_durably(path / SECOND_CLUSTER_FILE, b"")
    refuse_second_cluster(path)


def refuse_second_cluster(path: Path) -> None:
    """Raise ``Refused`` if the data directory ``path`` is marked as holding a second cluster."""
    if exists(path / SECOND_CLUSTER_FILE):
        raise Refused(
            f"{path} holds a second cluster: this node founded it alone, and a member of an earlier cluster with the "
            "same name has since connected. To rejoin the earlier cluster, add its members to [bootstrap] founders, "
            "and start this node with an empty directory; keep this one if you need the commands that it accepted. To "
            "go on with the second cluster instead, stop the earlier members permanently and delete "
            f"{path / SECOND_CLUSTER_FILE}."
        )
