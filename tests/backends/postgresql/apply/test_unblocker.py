"""The thread that cancels what blocks the state machine continues, whatever PostgreSQL answers."""

import json
import os
import threading
from contextlib import ExitStack, closing, suppress
from unittest.mock import MagicMock

import psycopg
import pytest

from raftlog.backends.postgresql.apply import unblocker as unblocking
from raftlog.backends.postgresql.apply.unblocker import BLOCKING_TIMEOUT, Unblocker
from tests.backends import postgresql
from tests.waiting import wait_until

pytestmark = pytest.mark.postgresql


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
                    unblocker.on_begin()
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
    connection.execute.return_value.fetchall.return_value = [(7, "shop", "idle in transaction", None)]
    monkeypatch.setattr("raftlog.utils.clock.monotonic", lambda: now[0])
    unblocker = Unblocker(connection)

    def pauses():
        for _ in range(2):
            unblocker.on_begin()
            for _ in range(4):  # the first time, it only notices the transaction
                now[0] += BLOCKING_TIMEOUT * 0.6
                yield False
        yield True

    unblocker._stopping = MagicMock(**{"wait.side_effect": pauses()})
    unblocker._watch(connection)
    assert [call.args[1]["overdue"] for call in connection.execute.call_args_list] == [[], [], [7]] * 2


@pytest.mark.parametrize(
    ("sql", "waited", "is_exempt"),
    [
        ("SELECT * FROM item", 0.0, True),
        ("LOCK item, raftlog_appliedindex, raftlog_fragments IN ACCESS SHARE MODE", 0.0, True),  # as pg_dump does
        ("SELECT * FROM item", 1e9, False),
        ("SELECT * FROM item, raftlog_appliedindex", 0.0, False),
        ("SELECT * FROM item FOR UPDATE", 0.0, False),
    ],
)
def test_a_reader_that_is_not_raftlogs_gets_the_delay_of_a_standby(sql, waited, is_exempt):
    tables = "; ".join(f"CREATE TABLE {name} (a int)" for name in ("item", "raftlog_appliedindex", "raftlog_fragments"))
    database = postgresql.settings(1, tables)
    with ExitStack() as stack:
        reader, applying, watcher = (stack.enter_context(closing(postgresql.connect(database))) for _ in range(3))
        pid, applying_pid = reader.info.backend_pid, applying.info.backend_pid
        reader.execute(f"BEGIN; {sql}")
        migration = threading.Thread(target=applying.execute, args=("ALTER TABLE item ADD b int",))
        migration.start()
        arguments = {
            "overdue": [pid],
            "waited": json.dumps({pid: waited}),
            "exempts_readers": True,
            "pid": applying_pid,
        }
        [blocker] = wait_until(lambda: watcher.execute(unblocking._SQL["terminate_blockers"], arguments).fetchall())
        assert (blocker[0], not blocker[-1]) == (pid, is_exempt)
        with suppress(psycopg.OperationalError):
            reader.execute("COMMIT")
        migration.join(30)
