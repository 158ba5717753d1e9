"""Which PRAGMAs a project may set. The authorizer and the system check E016 share these rules.

A PRAGMA that is not listed here affects only its own connection, and runs as it does on Django's backend.
"""

from typing import Final

OFF: Final = ("off", "0", "false", "no")
ON: Final = ("on", "1", "true", "yes")

# Replication depends on these, so each accepts only the value that is already in effect. The file header's fields
# accept none, because a new value would be stored on one host only.
_FIXED: Final[dict[str, tuple[str, ...]]] = {
    "journal_mode": ("wal",),
    "locking_mode": ("normal",),
    "encoding": ("utf-8", "utf8"),
    "ignore_check_constraints": OFF,
    "recursive_triggers": OFF,
    "writable_schema": OFF,
    "application_id": (),
    "schema_version": (),
    "user_version": (),
}
# These change no query's result, but would write to the file without the host's write lock. Capture switches
# recursive_triggers itself, and the project's triggers always behave as if that setting were off. upkeep.py handles
# the statement PRAGMA optimize, so only that PRAGMA's other forms get here.
_SKIPPED_SETTINGS: Final = ("auto_vacuum", "page_size", "recursive_triggers")
_SKIPPED_ACTIONS: Final = ("incremental_vacuum", "optimize")
# These read no rows and no schema, so they need not wait for the leader. Projects set them on each new connection.
OF_CONNECTION: Final = frozenset(
    (
        "analysis_limit",
        "busy_timeout",
        "cache_size",
        "case_sensitive_like",
        "foreign_keys",
        "journal_mode",
        "journal_size_limit",
        "mmap_size",
        "secure_delete",
        "synchronous",
        "temp_store",
        "wal_autocheckpoint",
    )
)


def refusal(name: str, value: str | None) -> str:
    """Return why `PRAGMA name = value` is refused, or "" if it is accepted. A value of None only reads the setting."""
    accepted = _FIXED.get(name.lower())
    if value is None or accepted is None or value.lower() in accepted:
        return ""
    why = f"replication requires {accepted[0].upper()}" if accepted else "it would change this host's file only"
    return f"PRAGMA {name} cannot be set to {value}, because {why}. Remove the statement"


def is_skipped(name: str, value: str | None) -> bool:
    """Return whether an accepted PRAGMA succeeds without being run."""
    return name.lower() in _SKIPPED_ACTIONS or (value is not None and name.lower() in _SKIPPED_SETTINGS)
