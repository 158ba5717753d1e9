"""The kinds of SQL statements. The interceptor.py of each backend decides by the kind what happens to a statement."""

from __future__ import annotations

import enum
from typing import Final


class Kind(enum.Enum):
    READ = "read"
    WRITE = "write"
    SCHEMA = "schema"
    BEGIN = "begin"
    COMMIT = "commit"
    ROLLBACK = "rollback"
    ROLLBACK_TO = "rollback to"
    SAVEPOINT = "savepoint"
    RELEASE = "release"

    # Only on SQLite. EXPLAIN does not run its statement. OTHER: PRAGMA, ANALYZE and unknown words, which the
    # authorizer judges.
    EXPLAIN = "explain"
    OTHER = "other"

    # Only on PostgreSQL. CODE: DO and CALL may do anything. SESSION: SET, LISTEN and NOTIFY concern this connection.
    # MAINTENANCE: VACUUM, ANALYZE and REINDEX change how this host stores rows. SEVERAL: a text of several statements.
    CODE = "code"
    SESSION = "session"
    MAINTENANCE = "maintenance"
    SEVERAL = "several"


# The first word of a statement -> its kind. Each backend adds its own words.
KINDS: Final = {
    **dict.fromkeys(("INSERT", "UPDATE", "DELETE"), Kind.WRITE),
    **dict.fromkeys(("CREATE", "ALTER", "DROP"), Kind.SCHEMA),
    "BEGIN": Kind.BEGIN,
    "COMMIT": Kind.COMMIT,
    "END": Kind.COMMIT,
    "ROLLBACK": Kind.ROLLBACK,
    "SAVEPOINT": Kind.SAVEPOINT,
    "RELEASE": Kind.RELEASE,
}
