"""What keeps a cluster's state outside it: backups, the archive of its log, and clusters that are made from them."""

from __future__ import annotations

from replog.storage.state.backup_file import BackupFacts as BackupFacts
from replog.storage.state.backup_file import BackupFile as BackupFile
