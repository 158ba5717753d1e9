"""The thread that cancels what blocks the state machine goes on, whatever PostgreSQL answers."""

import os
import threading
from contextlib import closing
from unittest.mock import MagicMock

from raftlog.backends.postgresql.unblocker import Unblocker
from tests.backends import postgresql
from tests.waiting import wait_until


def test_a_role_that_may_not_cancel_tries_again(caplog):
    database = postgresql.settings(1)
    role = f"raftlog_small_{os.getpid()}"
    with closing(postgresql.connect(database)) as owner:
        owner.execute(f"CREATE ROLE {role} LOGIN; GRANT USAGE ON SCHEMA public TO {role}")
        owner.execute(f"CREATE TABLE locked (a int); GRANT SELECT ON locked TO {role}")
        try:
            with closing(postgresql.connect({**database, "USER": role})) as small:
                unblocker = Unblocker(small)
                unblocker.start()
                reader = threading.Thread(target=small.execute, args=("SELECT * FROM locked",))
                with owner.transaction():
                    owner.execute("LOCK TABLE locked")
                    unblocker.begun()
                    reader.start()
                    wait_until(lambda: "cannot terminate a transaction that blocks the log" in caplog.text)
                reader.join(30)
                assert unblocker.is_alive()
                unblocker.stop()
                unblocker.join(30)
        finally:
            owner.execute(f"DROP OWNED BY {role}; DROP ROLE {role}")


def test_a_cancelled_process_is_remembered_for_one_transaction_only():
    connection = MagicMock()
    connection.execute.return_value.fetchall.return_value = [(7, "shop", "active", "SELECT 1", True)]
    unblocker = Unblocker(connection)

    def pauses():
        for _ in range(2):
            unblocker.begun()
            yield from [False] * 3  # it notices the transaction, cancels, and ends the connection
        yield True

    unblocker._stopping = MagicMock(**{"wait.side_effect": pauses()})
    unblocker._watch(connection)
    assert [call.args[1][0] for call in connection.execute.call_args_list] == [[], [7], [], [7]]
