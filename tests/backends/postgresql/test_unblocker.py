"""The thread that cancels what blocks the state machine goes on, whatever PostgreSQL answers."""

import os
import threading
from contextlib import closing
from unittest.mock import MagicMock

from raftlog.backends.postgresql.unblocker import PATIENCE, Unblocker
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


def test_a_process_is_terminated_only_after_it_has_blocked_one_transaction_for_long(monkeypatch):
    connection, now = MagicMock(), [0.0]
    connection.execute.return_value.fetchall.return_value = [(7, "shop", "idle in transaction", "SELECT 1", None)]
    monkeypatch.setattr("raftlog.runtime.clock.monotonic", lambda: now[0])
    unblocker = Unblocker(connection)

    def pauses():
        for _ in range(2):
            unblocker.begun()
            for _ in range(4):  # the first time, it only notices the transaction
                now[0] += PATIENCE * 0.6
                yield False
        yield True

    unblocker._stopping = MagicMock(**{"wait.side_effect": pauses()})
    unblocker._watch(connection)
    assert [call.args[1][0] for call in connection.execute.call_args_list] == [[], [], [7]] * 2
