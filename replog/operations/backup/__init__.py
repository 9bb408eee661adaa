"""Backups, the log archive, point-in-time recovery and disaster recovery."""

from replog.storage.state.backup_file import BackupFacts as BackupFacts
from replog.storage.state.backup_file import BackupFile as BackupFile
