"""Ends a prepared transaction, for the connection that has prepared it and for the node (rule: commit)."""

from typing import Any

import psycopg
from psycopg import errors
from psycopg.sql import quote


def finish_prepared(cursor: psycopg.Cursor[Any], command: str, gid: str, own_role: str = "") -> str:
    """Run COMMIT PREPARED or ROLLBACK PREPARED, if need be as the transaction's owner, which PostgreSQL requires.

    Return the session's `role` setting if it had to switch, or else "". Passing that as `own_role` in later calls
    avoids a first attempt that fails.
    """

    def run(sql: str) -> psycopg.Cursor[Any]:
        return cursor.execute(sql.encode(cursor.connection.info.encoding), prepare=False)

    finish = f"{command} PREPARED {quote(gid)}"
    if not own_role:
        try:
            run(finish)
            return ""
        except errors.InsufficientPrivilege:
            ((own_role,),) = run("SHOW role").fetchall()
    try:
        try:
            run(f"SELECT set_config('role', owner, false) FROM pg_prepared_xacts WHERE gid = {quote(gid)}")
            run(finish)
        except psycopg.Error as error:
            failure: psycopg.Error | None = error
        else:
            failure = None
        if not cursor.connection.closed:
            run(f"SELECT set_config('role', {quote(own_role)}, false)")
    except BaseException:  # from a signal handler, for example. The session must not keep the owner's privileges
        cursor.connection.pgconn.finish()
        raise
    if failure is not None:
        raise failure
    return own_role
