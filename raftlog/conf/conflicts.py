"""Finds the mistakes that show only once each key is valid by itself."""

import os
import re
import sys
from collections.abc import Iterator

from raftlog.conf.declaration import Settings


def find_conflicts(settings: Settings) -> Iterator[tuple[str, str, str, str]]:
    """Yield (code, key, message, hint) for values that conflict with each other."""
    if settings.leases and sys.platform != "linux":
        message = "RAFTLOG['LEASES'] requires a clock that keeps running during suspend, which only Linux has."
        yield "E004", "LEASES", message, "Remove it. Each query then asks the leader instead."
    limit = settings.election_timeout / 3
    if settings.heartbeat_interval > limit + 1e-9:
        message = (
            f"RAFTLOG['HEARTBEAT_INTERVAL'] is {settings.heartbeat_interval} s, more than a third of "
            f"ELECTION_TIMEOUT ({settings.election_timeout} s)."
        )
        yield "E009", "HEARTBEAT_INTERVAL", message, f"Set it to at most {limit:.4g}, or raise ELECTION_TIMEOUT."
    if (kept := settings.keep_log_bytes) >= (limit := settings.compact_log_bytes):
        message = f"RAFTLOG['KEEP_LOG_BYTES'] is {kept}, not below COMPACT_LOG_BYTES ({limit})."
        yield "E004", "KEEP_LOG_BYTES", message, f"Set it below {limit}, or raise COMPACT_LOG_BYTES."


def find_unusable(settings: Settings) -> Iterator[tuple[str, str, str, str]]:
    """Yield (code, key, message, hint) for names, addresses and files that cannot be used."""
    for key, value in [("CLUSTER", settings.cluster), *(("MEMBERS", node_id) for node_id in settings.members)]:
        if len(value) > 64 or not re.fullmatch(r"[\w.-]+", value, re.ASCII):
            message = f"RAFTLOG[{key!r}]: {value!r} is not a valid name."
            yield "E004", key, message, "Use at most 64 ASCII letters, digits, '-', '_' and '.'."
    if len({address.partition(":")[0] for address in settings.members.values()}) > 1:
        message = "RAFTLOG['MEMBERS'] mixes ws:// and wss:// addresses."
        yield "E010", "MEMBERS", message, "Use wss:// for all of them, or for none."
    for key in ("TLS_CERTIFICATE", "TLS_KEY", "TLS_CA"):
        path = getattr(settings, key.lower())
        if path is not None and not os.path.isfile(path):
            yield "E010", key, f"RAFTLOG[{key!r}] is {path}, which is not a file.", "Set it to the path of a PEM file."
    for key in ("BACKUP_INTERVAL", "ARCHIVE_INTERVAL"):
        if getattr(settings, key.lower()) and not settings.backup_storage:
            message = f"RAFTLOG[{key!r}] is set, but RAFTLOG['BACKUP_STORAGE'] is not."
            yield "E004", key, message, f"Set BACKUP_STORAGE to an alias in STORAGES, or remove {key}."
