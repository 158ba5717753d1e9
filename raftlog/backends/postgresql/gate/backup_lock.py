"""The advisory lock for which TRUNCATE and schema changes wait during a backup (rule: rewritten tables).

If such a statement waited for the backup's lock on its table instead, pg_dump and the table's readers would queue
behind that statement. Safety does not depend on this lock.
"""

from typing import Final

from raftlog.backends.postgresql.gate.gate import LOCK_CLASS

_KEY: Final = (LOCK_CLASS << 32) + 1

WAITING_STATEMENTS: Final = frozenset({"ALTER", "DROP", "REFRESH", "TRUNCATE"})  # by their first word
AWAIT_BACKUP: Final = f"SELECT pg_catalog.pg_advisory_xact_lock_shared({_KEY})"
BEGIN_BACKUP: Final = f"SELECT pg_catalog.pg_advisory_lock({_KEY})"  # until the connection is closed
