"""No write follows the capture, on any path to a commit (rule: commit)."""

from contextlib import nullcontext

import pytest
from django.db import DatabaseError, IntegrityError, transaction

from raftlog.apply.transactions.write_set import Inserts, decode_write_set
from raftlog.exceptions.database import NotReplicable
from raftlog.raft.consensus.entries import HEADER_BYTES
from tests.apply.warehouse import commands
from tests.backends.postgresql import require_prepared_transactions
from tests.commands.conftest import leader

__all__ = ["leader"]
pytestmark = [pytest.mark.postgresql, pytest.mark.long("integration")]

CHAIN = """
CREATE TABLE step (id int PRIMARY KEY);
CREATE FUNCTION next_step() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    SET CONSTRAINTS ALL DEFERRED;
    INSERT INTO step SELECT NEW.id + 1 WHERE NEW.id < 9;
    RETURN NULL;
END $$;
CREATE CONSTRAINT TRIGGER chain AFTER INSERT ON step INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION next_step();
CREATE FUNCTION first_step() RETURNS int LANGUAGE sql AS 'INSERT INTO step VALUES (1) RETURNING id';
CREATE TABLE indirect (id int PRIMARY KEY, step int DEFAULT first_step())"""
START = "INSERT INTO step VALUES (1)"
START_INDIRECTLY = "INSERT INTO indirect VALUES (1)"
UNPREPARED = "CREATE TEMP TABLE scratch (a int)"


def run_together(host, statements):
    with transaction.atomic(host.alias) if len(statements) > 1 else nullcontext():
        for sql in statements:
            host.run(sql)


def steps(hosts):
    for host in hosts:
        host.catch_up()
    return [host.replica.connection.execute("TABLE step").rowcount for host in hosts]


@pytest.mark.parametrize(
    "statements",
    [
        [START],
        ["SAVEPOINT left_open", START],
        [UNPREPARED, START],
        [UNPREPARED, START_INDIRECTLY],
        ["CREATE TABLE other (a int)", START],
        ["CREATE TABLE other AS SELECT first_step()"],
    ],
)
def test_a_trigger_that_defers_itself_again_writes_on_every_host(hosts, statements):
    hosts[0].run(CHAIN)
    run_together(hosts[0], statements)
    assert steps(hosts) == [9, 9]


def test_a_host_that_repeats_a_statement_with_its_triggers_leaves_none_pending(hosts):
    hosts[0].run(CHAIN)
    hosts[0].run("""
        CREATE FUNCTION grow() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN CREATE TABLE grown (); RETURN NULL; END';
        CREATE TRIGGER grow AFTER INSERT ON indirect EXECUTE FUNCTION grow()""")
    hosts[0].run(START_INDIRECTLY)
    assert steps(hosts) == [9, 9]


@pytest.mark.parametrize("first", ["SELECT 1", UNPREPARED])
def test_a_late_trigger_that_fails_rolls_everything_back(hosts, first):
    hosts[0].run(f"{CHAIN}; ALTER TABLE step ADD CHECK (id < 9)")
    with pytest.raises(IntegrityError):
        run_together(hosts[0], [first, START])
    assert steps(hosts) == [0, 0]


@pytest.mark.parametrize("before", [[], ["SELECT 1"], ["SAVEPOINT left_open"]])
def test_a_late_write_that_the_statements_do_not_reveal_is_refused(hosts, before):
    require_prepared_transactions(hosts[0].replica.connection)
    hosts[0].run(CHAIN)
    hosts[0].run("INSERT INTO indirect VALUES (0, 0)")  # after this, a single write takes one message
    with pytest.raises(DatabaseError, match=r"deferred trigger has written|read-only transaction"):
        run_together(hosts[0], [*before, START_INDIRECTLY])
    assert steps(hosts) == [0, 0]


CHILD_FIRST = """
CREATE TABLE step (id int PRIMARY KEY, parent int REFERENCES step INITIALLY DEFERRED);
CREATE FUNCTION add_family() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    {first};
    INSERT INTO step VALUES (2, 3);
    INSERT INTO step VALUES (3, NULL);
    RETURN NULL;
END $$;
CREATE CONSTRAINT TRIGGER family AFTER INSERT ON step INITIALLY DEFERRED
FOR EACH ROW WHEN (NEW.id = 1) EXECUTE FUNCTION add_family()"""


def test_a_deferred_trigger_that_inserts_a_child_before_its_parent_is_refused_with_the_fix(hosts):
    hosts[0].run(CHILD_FIRST.format(first="NULL"))
    with pytest.raises(NotReplicable, match=r"step_parent_fkey.*SET CONSTRAINTS ALL DEFERRED"):
        hosts[0].run(START)
    with pytest.raises(IntegrityError):  # this violation is not the trigger's
        hosts[0].run("INSERT INTO step VALUES (4, 5)")
    assert steps(hosts) == [0, 0]


def test_a_deferred_trigger_that_defers_constraints_can_insert_a_child_before_its_parent(hosts):
    hosts[0].run(CHILD_FIRST.format(first="SET CONSTRAINTS ALL DEFERRED"))
    hosts[0].run(START)
    assert steps(hosts) == [3, 3]


def test_an_open_savepoint_does_not_let_a_held_cursor_write(hosts):
    hosts[0].run(CHAIN)
    with pytest.raises(NotReplicable, match="WITH HOLD"):
        run_together(hosts[0], ["SAVEPOINT left_open", "DECLARE held CURSOR WITH HOLD FOR SELECT first_step()"])
    assert steps(hosts) == [0, 0]


@pytest.mark.parametrize("leader", ["postgresql"], indirect=True)
def test_a_command_fires_all_of_its_triggers(leader):
    commands.run_sql(sql=CHAIN)
    commands.run_sql.propose(sql=START)
    assert commands.run_sql(sql="SELECT count(*) FROM step") == (9,)
    write_set = decode_write_set(leader.worker.entries[-1][HEADER_BYTES:])
    assert sum(len(step.rows) for step in write_set.steps if isinstance(step, Inserts)) == 9
