"""Tests BACKUP_STORAGE for `raft check-host`, by saving, listing, reading and deleting a small file."""

import contextlib
import io
import secrets
import threading
from concurrent.futures import Future
from typing import Final

from raftlog.conf import Settings
from raftlog.contrib.backups.errors import BackupError
from raftlog.contrib.backups.storage import BackupStorage

DIRECTORY: Final = "probe"  # beside the directories of the cluster IDs
_CONTENT: Final = b"Written by `raft check-host`. You can delete this file.\n"


def probe_storage(settings: Settings, timeout: float) -> None:
    """Raise BackupError unless every step succeeds within a total of `timeout` seconds."""
    outcome: Future[None] = Future()

    def run() -> None:
        try:
            with contextlib.closing(BackupStorage(settings, settings.backup_storage)) as storage:
                _probe(storage, settings.cluster)
        except BackupError as error:
            outcome.set_exception(error)
        else:
            outcome.set_result(None)

    # Django's storage API has no timeouts, so a call that hangs is left behind on a daemon thread.
    threading.Thread(target=run, name="raftlog-storage-probe", daemon=True).start()
    try:
        outcome.result(timeout)
    except TimeoutError:
        raise BackupError(
            f"storage {settings.backup_storage!r} did not answer within {timeout:g} seconds. Check that it is "
            "reachable from this host, or pass a longer --timeout"
        ) from None


def _probe(storage: BackupStorage, cluster: str) -> None:
    directory = f"{cluster}/{DIRECTORY}"
    name = secrets.token_hex(8)
    path = f"{directory}/{name}"
    # List first, because boto3 uploads on threads of its own, which would keep the process from exiting if they hung.
    storage.listdir(directory)
    storage.save(path, io.BytesIO(_CONTENT))
    try:
        if name not in storage.listdir(directory)[1] or DIRECTORY not in storage.listdir(cluster)[0]:
            raise BackupError(
                f"storage {storage.alias!r} saved {path} but does not list it, so a restore would find no backup. "
                "Allow listing, or use another storage"
            )
        if storage.read(path) != _CONTENT:
            raise BackupError(f"storage {storage.alias!r} changed the content of {path}. Use another storage")
    except BackupError:
        with contextlib.suppress(BackupError):
            storage.delete(path)
        raise
    storage.delete(path)
    if name in storage.listdir(directory)[1]:
        raise BackupError(
            f"storage {storage.alias!r} did not delete {path}, so old backups would never be removed. Allow deleting"
        )
