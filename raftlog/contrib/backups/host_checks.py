"""The test of BACKUP_STORAGE in `raft check-host` (parts.py)."""

from typing import Any, Final

from raftlog.conf import Settings
from raftlog.contrib.backups.errors import BackupError
from raftlog.contrib.backups.storage_probe import probe_storage
from raftlog.operations.host_checks import FAILED, OK, HostResults, Row

STORAGE_TIMEOUT: Final = 30.0  # seconds, which allows for the retries of a storage's client


def check_host(settings: Settings, options: dict[str, Any]) -> HostResults:
    return HostResults(storage_rows(settings, max(STORAGE_TIMEOUT, options["timeout"])))


def storage_rows(settings: Settings, timeout: float) -> list[Row]:
    if not settings.backup_storage:
        return []
    try:
        probe_storage(settings, timeout)
    except BackupError as error:
        return [("backup storage", FAILED, f"{error}.")]
    file = "an encrypted file" if settings.backup_encryption_keys else "an unencrypted file"
    return [("backup storage", OK, f"saved, listed, read and deleted {file} in {settings.backup_storage!r}")]
