"""ANALYZE and VACUUM. They run here as usual, and then in the background on every other host (rule: upkeep)."""

import re
from functools import partial

from raftlog.apply.transactions.write_set import UpkeepStatement
from raftlog.backends.postgresql.transaction.lifecycle import Transaction
from raftlog.sql.tokens import postgresql_tokens, without_comments

# The first keyword of each statement that this module handles.
COMMAND_KEYWORDS = ("ANALYZE", "ANALYSE", "VACUUM")


def after_statement(transaction: Transaction, sql: str) -> None:
    """Have the other hosts repeat an ANALYZE or VACUUM that has succeeded on this connection.

    Inside a transaction, it is proposed after the commit.
    """
    router = transaction.router
    session = router.last if transaction.in_autocommit and router.is_pinned else transaction.session
    search_path, role = session.fetch_row("SELECT current_setting('search_path'), current_user")
    if not session.has_temporary:  # otherwise the statement may be about a table that other hosts do not have
        statement = UpkeepStatement(without_full(sql), search_path, router.node_of(session), role)
        transaction.when_committed(partial(transaction.replication.propose_upkeep, transaction, statement))


def without_full(sql: str) -> str:
    """Remove the FULL option, because it would lock the tables on all hosts at the same time."""
    sql = without_comments(sql, postgresql_tokens(sql))
    sql = re.sub(r"(?i)^\s*VACUUM\s+FULL\b", "VACUUM", sql)
    return re.sub(r"(?i)^(\s*VACUUM\s*\([^)]*)\)", r"\1, FULL false)", sql)  # the last value of an option counts
