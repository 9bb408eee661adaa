"""Makes ``replog status`` ask for a backup that is newer than the end of a migration that may not replay.

``status`` asks while ``Safe.lossy_down_at_ms`` is later than the newest backup. A backup from the middle of the
migration must not end that advice, because its restore would run the remaining conversions again. So the node keeps
that time ahead of each backup until the migration ends. The time is stored, so a node continues after a restart.
"""

from __future__ import annotations

from replog.apply.deploys.versions import Versions
from replog.apply.metadata import Safe
from replog.node.interface.applier_port import ApplierPort


class BackupReminder:
    """Renews an open request for a backup during a migration, and once more at its end."""

    def __init__(self) -> None:
        self._is_renewing = False

    def ask(self, applier: ApplierPort) -> None:
        """Ask for a backup until the present or the next migration has ended."""
        self._is_renewing = True
        applier.note_safe(Safe(lossy_down_at_ms=max(applier.log_time_ms, applier.safe.backup_log_time_ms + 1)))

    def follow(self, applier: ApplierPort, before: Versions) -> None:
        """Renew the request if necessary. ``before`` has the versions at the previous call."""
        safe = applier.safe
        versions = applier.versions
        has_ended = versions.oldest_machine > before.oldest_machine
        if has_ended or versions.migration is not None:
            is_asking = safe.lossy_down_at_ms > safe.backup_log_time_ms
            self._is_renewing |= is_asking
            if self._is_renewing and (has_ended or not is_asking):
                self.ask(applier)
        if has_ended or (before.migration is not None and versions.migration is None):  # it may have been aborted
            self._is_renewing = False
