"""The system checks of backups (parts.py)."""

import sys
from collections.abc import Iterator

from django.conf import settings as django_settings
from django.core.checks import CheckMessage

from raftlog.checks import error, shows_warnings
from raftlog.conf import Settings
from raftlog.contrib.backups.encryption import load_identities
from raftlog.contrib.backups.errors import KeyUnavailable
from raftlog.snapshots.published import HOW_TO_KEEP_PRIVATE, why_storage_is_published


def find_problems(settings: Settings) -> Iterator[CheckMessage]:
    yield from check_storage(settings)
    # The node and `migrate` continue, so that the site stays up. Whatever would write a backup refuses by itself.
    if shows_warnings("check") and sys.argv[1:3] != ["raft", "run"]:
        yield from check_encryption(settings)
        yield from check_published_storage(settings)


def check_storage(settings: Settings) -> Iterator[CheckMessage]:
    """Yield E004 if BACKUP_STORAGE is not an alias in STORAGES."""
    known = django_settings.STORAGES
    if settings.backup_storage and settings.backup_storage not in known:
        message = f"RAFTLOG['BACKUP_STORAGE'] is {settings.backup_storage!r}, which is not in STORAGES."
        yield error("E004", message, f"Add it there, or use one of {', '.join(known)}.")


def check_encryption(settings: Settings) -> Iterator[CheckMessage]:
    """Yield E030 if BACKUP_ENCRYPTION_KEYS is set, but this host cannot encrypt."""
    if settings.backup_encryption_keys:
        try:
            load_identities(settings)
        except KeyUnavailable as reason:
            yield error("E030", f"Backups cannot be encrypted: {reason}.", "Until then, this host stores no backups.")


def check_published_storage(settings: Settings) -> Iterator[CheckMessage]:
    """Yield E025 if the backups are among the files that the site serves (rule: private copies)."""
    alias = settings.backup_storage
    if alias and (reason := why_storage_is_published(alias, settings.cluster)):
        message = f"The site could publish the backups in STORAGES[{alias!r}], because {reason}."
        yield error("E025", message, f"{HOW_TO_KEEP_PRIVATE}.")
