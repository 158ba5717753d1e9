"""The database section of a PostgreSQL snapshot. Implements snapshots.engine.SnapshotEngine, in database.py."""

from raftlog.backends.postgresql.snapshot.database import (
    dry_run,
    estimated_size,
    install,
    make,
    make_durable,
    replace,
    resume_install,
    run_upkeep,
    space_to_install,
    vacuum,
)

__all__ = [
    "dry_run",
    "estimated_size",
    "install",
    "make",
    "make_durable",
    "replace",
    "resume_install",
    "run_upkeep",
    "space_to_install",
    "vacuum",
]
