"""The kinds of SQL statement. Each backend's interceptor.py handles a statement according to its kind."""

import enum
from typing import Final


class StatementKind(enum.Enum):
    READ = "read"
    WRITE = "write"
    SCHEMA = "schema"
    BEGIN = "begin"
    COMMIT = "commit"
    ROLLBACK = "rollback"
    ROLLBACK_TO = "rollback to"
    SAVEPOINT = "savepoint"
    RELEASE = "release"
    # VACUUM, ANALYZE and the like, which affect how rows are stored and found.
    MAINTENANCE = "maintenance"

    # On SQLite, PRAGMA and unknown keywords, which are left to the authorizer. On PostgreSQL, a BEGIN, COMMIT or
    # ROLLBACK with unknown words.
    OTHER = "other"

    # SQLite only. EXPLAIN does not run its statement.
    EXPLAIN = "explain"

    # PostgreSQL only. CODE (DO, CALL) can do anything. SESSION (SET, LISTEN) affects this connection.
    # SEVERAL is a multi-statement string.
    CODE = "code"
    SESSION = "session"
    SEVERAL = "several"


# The first keyword of a statement -> its kind. Each backend adds keywords of its own.
KINDS: Final = {
    **dict.fromkeys(("INSERT", "UPDATE", "DELETE"), StatementKind.WRITE),
    **dict.fromkeys(("CREATE", "ALTER", "DROP"), StatementKind.SCHEMA),
    "BEGIN": StatementKind.BEGIN,
    "COMMIT": StatementKind.COMMIT,
    "END": StatementKind.COMMIT,
    "ROLLBACK": StatementKind.ROLLBACK,
    "SAVEPOINT": StatementKind.SAVEPOINT,
    "RELEASE": StatementKind.RELEASE,
}
