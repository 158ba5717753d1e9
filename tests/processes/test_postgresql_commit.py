"""A commit on PostgreSQL happens once or not at all, and says which, whatever dies at whichever step.

Three hosts have a server each. commit_steps/ makes a process wait at a step, so that the test can kill something there.
"""

import itertools
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from raftlog.raft.server.apply_pace import WITHOUT_CALLERS
from tests.hosts import TIMEOUT
from tests.processes.commit_steps import AFTER_COMMIT_PREPARED, AFTER_PROPOSAL, STEPS, Stop
from tests.processes.postgresql_application import COUNT, INSERT, WAYS, Application, _names, statements_of
from tests.processes.postgresql_hosts import DATABASE, PostgresqlCluster
from tests.waiting import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.timeout(600), pytest.mark.postgresql, pytest.mark.long("clusters")]

LONG = pytest.mark.long("scenarios")
AWAITING_GATE = "SELECT pid FROM pg_locks WHERE NOT granted AND relation::regclass::text LIKE 'raftlog.gate%'"


def query(host, sql):
    """Query the host's server without raftlog."""
    with host.server.connect(DATABASE) as connection:
        return connection.execute(sql).fetchall()


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    directory = tmp_path_factory.mktemp("commit")
    options = {"ELECTION_TIMEOUT": 1.0, "SHUTDOWN_TIMEOUT": 20.0}
    settings = {"settings_module": "tests.processes.commit_steps.settings", "options": options}
    with PostgresqlCluster(3, directory, **settings) as cluster:
        cluster.begin("bank")
        cluster.applications = {host: Application(host) for host in cluster}
        cluster.applications[cluster["a"]].run(INSERT.format("total"))
        yield cluster
        for application in cluster.applications.values():
            application.kill()


@pytest.fixture
def cluster(shared):
    """All processes run, and each application has a working connection, as on a live site."""
    shared.restart_stopped()
    shared.wait_for_primary()
    for host, application in shared.applications.items():
        if application.process.poll() is not None:
            application = shared.applications[host] = Application(host)
        application.ask("SELECT 1")  # this fails if its server has restarted
        application.run("BEGIN", "SELECT 1", "COMMIT")
    return shared


def roles(cluster):
    primary = cluster.wait_for_primary()
    return primary, *(host for host in cluster if host is not primary)


def is_unlocked(host):
    try:
        with host.server.connect(DATABASE) as connection, connection.transaction():
            connection.execute("LOCK TABLE bank_account IN EXCLUSIVE MODE NOWAIT")  # it conflicts with all row locks
    except psycopg.errors.LockNotAvailable:
        return False
    return not query(host, "SELECT gid FROM pg_prepared_xacts")


def recover(cluster, writer):
    """Start what is down, check that nothing is left and that the hosts are identical, and return the rows' names."""
    cluster.restart_stopped()
    cluster.wait_for_primary()
    wait_until(lambda: all(map(is_unlocked, cluster)), "no prepared transaction and no row lock remains", timeout=60)
    cluster.applications[writer].write()
    cluster.wait_all_applied(TIMEOUT)
    first, *others = (query(host, "SELECT name, id, balance FROM bank_account ORDER BY id") for host in cluster)
    assert others == [first, first]
    (_, _, total), *rows = first
    assert total == len(rows), "a transaction was applied twice or in part"
    writer.manage("raft", "check-replicas")  # it fails unless all hosts are identical
    assert [status["divergence"] for status in cluster.statuses().values()] == [None] * 3
    return [name for name, _, _ in rows]


def assert_truthful(response, is_stored, application):
    """Any error but OutcomeUnknown means that nothing was changed. For that one, outcome() must know."""
    if "error" in response:
        assert response["is_database_error"], response
    if response.get("proposal_id"):
        assert "nothing was changed" not in response["error"]
        response = application.ask("OUTCOME", response["proposal_id"])
        assert not response.get("proposal_id"), "the outcome is still unknown after recovery"
    assert is_stored == ("error" not in response), response


# Where the application runs, and what is killed.
KILLS = [
    *(("primary", victim) for victim in ("application", "own node", "own server")),
    *(("follower", victim) for victim in ("application", "own node", "own server")),
    *(("follower", victim) for victim in ("primary's node", "primary's server", "primary's host")),
]
# The other ways differ from "atomic" only if these die.
VICTIMS = {
    "autocommit": ["primary's node", "primary's server"],
    "unprepared": ["application", "primary's node", "primary's server"],
}
QUICK = {
    ("atomic", "follower", "application", STEPS[1]),
    ("atomic", "primary", "application", AFTER_PROPOSAL),
    ("atomic", "follower", "primary's server", AFTER_PROPOSAL),
    ("atomic", "primary", "own node", AFTER_COMMIT_PREPARED),
}
CASES = [
    pytest.param(*case, marks=() if case in QUICK else LONG)
    for way, (place, victim), step in itertools.product(WAYS, KILLS, STEPS)
    if victim in VICTIMS.get(way, [victim])
    for case in [(way, place, victim, step)]
]


@pytest.mark.parametrize(("way", "place", "victim", "step"), CASES)
def test_a_process_is_killed_during_a_commit(cluster, way, place, victim, step):
    primary, follower, bystander = roles(cluster)
    host = primary if place == "primary" else follower
    application, name = cluster.applications[host], next(_names)
    victims = {
        "application": [application],
        "own node": [host],
        "own server": [host.server],
        "primary's node": [primary],
        "primary's server": [primary.server],
        "primary's host": [primary, primary.server],
    }[victim]
    with Stop(primary if step in (AFTER_PROPOSAL, AFTER_COMMIT_PREPARED) else host, step) as stop:
        application.send(*statements_of(way, name))
        wait_until(stop.is_reached, f"the commit is {step}", timeout=30)
        is_prepared = bool(query(primary, "SELECT gid FROM pg_prepared_xacts"))
        is_visible = bool(query(primary, f"SELECT id FROM bank_account WHERE name = '{name}'"))
        assert (is_prepared, is_visible) == (step in STEPS[1:3] and way != "unprepared", step == AFTER_COMMIT_PREPARED)
        for each in victims:
            each.kill()
    if victim != "application" and (host is primary or victim.startswith("primary's")):
        cluster.wait_for_primary(other_than=primary)
    cluster.restart_stopped()
    response = None if victim == "application" else application.response()

    count = recover(cluster, bystander).count(name)
    if response is not None:
        assert_truthful(response, count == 1, application)
    if step in (AFTER_PROPOSAL, AFTER_COMMIT_PREPARED):
        assert count == 1, "its entry was committed"
    elif victim == "application":
        assert count == 0


def test_no_follower_shows_a_committed_row_before_the_primary(cluster):
    primary, follower, other = roles(cluster)
    application, name = cluster.applications[follower], next(_names)
    with Stop(primary, AFTER_PROPOSAL) as stop:
        application.send(*statements_of("atomic", name))
        wait_until(stop.is_reached, "the entry is committed", timeout=30)
        index = primary.status(timeout=TIMEOUT)["commit_index"]
        for host in (follower, other):
            wait_until(lambda host=host: host.status(timeout=TIMEOUT)["commit_index"] >= index, timeout=30)
        time.sleep(3 * WITHOUT_CALLERS)
        assert [query(host, f"SELECT id FROM bank_account WHERE name = '{name}'") for host in cluster] == [[]] * 3
    assert "error" not in application.response()
    assert cluster.applications[other].run(f"SELECT name FROM bank_account WHERE name = '{name}'") == [[name]]


def test_a_commit_does_not_wait_for_its_own_host_to_apply_it(cluster):
    _, follower, _ = roles(cluster)
    application = cluster.applications[follower]
    with follower.server.connect(DATABASE) as connection, connection.transaction():
        connection.execute("LOCK bank_account IN SHARE MODE")  # the node would have to terminate this session
        names = [application.write(), application.write()]
        connection.execute("SELECT 1")
    assert application.run(f"SELECT count(*) FROM bank_account WHERE name IN {tuple(names)}") == [[2]]


@LONG
@pytest.mark.parametrize("state", ["open", "prepared"])
def test_a_transaction_releases_its_locks_when_the_node_of_its_host_dies(cluster, state):
    primary, follower, other = roles(cluster)
    application = cluster.applications[follower]
    application.run("BEGIN", COUNT)
    with Stop(follower, STEPS[1]) as stop:
        if state == "prepared":
            application.send("COMMIT")
            wait_until(stop.is_reached, "it is prepared", timeout=30)
        follower.kill()
        wait_until(lambda: is_unlocked(primary), "its locks are released before PROPOSAL_TIMEOUT", timeout=4)
    cluster.restart_stopped()
    response = application.response() if state == "prepared" else application.ask(COUNT)
    assert_truthful(response, False, application)
    recover(cluster, other)


@pytest.mark.parametrize("place", [pytest.param("primary", marks=LONG), "follower"])
def test_a_transfer_lets_an_open_transaction_finish(cluster, place):
    primary, follower, successor = roles(cluster)
    application, name = cluster.applications[primary if place == "primary" else follower], next(_names)
    application.run("BEGIN", COUNT)
    with ThreadPoolExecutor() as executor:
        transfer = executor.submit(primary.manage, "raft", "transfer", successor.node_id)
        cluster.wait_for_leader(TIMEOUT, other_than=[primary.node_id])
        cluster.applications[successor].send(*statements_of("atomic", later := next(_names)))
        application.run(INSERT.format(name), "COMMIT")
        transfer.result()
    assert "error" not in cluster.applications[successor].response()
    assert cluster.wait_for_primary() is successor
    assert {name, later} <= set(recover(cluster, primary))


@pytest.mark.parametrize("statement", ["SELECT", "COPY"])
def test_an_open_transaction_sees_each_commit_while_the_leader_is_not_the_primary(cluster, statement):
    primary, follower, successor = roles(cluster)
    reader, writer = cluster.applications[follower], cluster.applications[successor]
    reader.run("BEGIN", "SELECT 1")
    with ThreadPoolExecutor() as executor:
        transfer = executor.submit(primary.manage, "raft", "transfer", successor.node_id, "--timeout", "60")
        cluster.wait_for_leader(TIMEOUT, other_than=[primary.node_id])
        names, missed = tuple(itertools.islice(_names, 20)), []
        for name in names:
            writer.run(f"PROPOSE {name}")
            sql = f"SELECT name FROM bank_account WHERE name = '{name}'"
            if not reader.run(sql if statement == "SELECT" else f"COPY ({sql}) TO STDOUT"):
                missed.append(name)
        reader.run("COMMIT")
        transfer.result()
    writer.run(f"DELETE FROM bank_account WHERE name IN {names}")  # the total that recover() checks lacks these rows
    assert missed == []


@LONG
@pytest.mark.parametrize("place", ["primary", "follower"])
def test_a_node_that_is_asked_to_stop_lets_an_open_transaction_finish(cluster, place):
    primary, follower, other = roles(cluster)
    host = primary if place == "primary" else follower
    application, name = cluster.applications[host], next(_names)
    application.run("BEGIN", COUNT)
    host.log_file.write_text("")
    host.send_signal(signal.SIGTERM)
    wait_until(lambda: "before it stops" in host.output() or not host.is_running)
    application.run(INSERT.format(name), "COMMIT")
    assert host.wait(TIMEOUT) == 0
    assert "despite open" not in host.output(1000)
    assert name in recover(cluster, other)


def test_draining_the_primary_lets_an_open_transaction_finish(cluster):
    primary, follower, _ = roles(cluster)
    application, name = cluster.applications[follower], next(_names)
    application.run("BEGIN", COUNT)
    with ThreadPoolExecutor() as executor:
        drain = executor.submit(primary.manage, "raft", "drain", "--grace=0")
        wait_until(lambda: query(primary, AWAITING_GATE), "the next primary waits for the transaction", TIMEOUT)
        wait_until(lambda: not query(primary, AWAITING_GATE), "its first attempt has timed out", TIMEOUT)
        assert not drain.done()
        application.run(INSERT.format(name), "COMMIT")
        drain.result()
    assert primary.status(timeout=TIMEOUT)["primary"]["node_id"] != primary.node_id
    primary.manage("raft", "drain", "--undo", "--grace=0", "--force")  # this cluster has migrated only the bank
    assert name in recover(cluster, primary)


@pytest.mark.parametrize("place", [pytest.param("primary", marks=LONG), "follower"])
def test_a_deposed_primary_commits_nothing(cluster, place):
    """Its server still runs, and has a transaction with a lock that the new primary knows nothing of."""
    primary, follower, other = roles(cluster)
    application, name = cluster.applications[primary if place == "primary" else follower], next(_names)
    application.run("BEGIN", COUNT, INSERT.format(name))
    primary.pause()
    cluster.wait_for_primary(other_than=primary)
    later = cluster.applications[other].write()
    application.send("COMMIT")
    response = application.response()
    assert "error" in response
    assert query(primary, f"SELECT name FROM bank_account WHERE name IN ('{name}', '{later}')") == []
    names = recover(cluster, other)
    assert (name in names, later in names) == (False, True)
    assert_truthful(response, False, application)


@LONG
def test_an_application_that_waits_for_a_frozen_primary_continues_on_the_next(cluster):
    primary, follower, other = roles(cluster)
    application, name = cluster.applications[follower], next(_names)
    primary.server.pause()
    try:
        primary.kill()
        application.run(*statements_of("autocommit", name))
    finally:
        primary.server.resume()
    assert recover(cluster, other).count(name) == 1


@pytest.mark.parametrize("victim", ["node", pytest.param("server", marks=LONG)])
def test_no_value_of_a_sequence_is_repeated_after_a_failover(cluster, victim):
    """Neither value is in a row any more, so the new primary can know them only from the sequence's position."""
    primary, follower, other = roles(cluster)
    application, name = cluster.applications[follower], next(_names)
    allocate = "SELECT nextval(pg_get_serial_sequence('bank_account', 'id'))"
    [[deleted]] = application.run(INSERT.format(name))
    application.run(f"DELETE FROM bank_account WHERE name = '{name}'")
    [[allocated]] = application.run(allocate)
    (primary if victim == "node" else primary.server).kill()
    cluster.wait_for_primary(other_than=primary)
    [[after]] = cluster.applications[other].run(allocate)
    assert deleted < allocated < after
    recover(cluster, other)
    [[highest]] = query(primary, "SELECT max(id) FROM bank_account")
    other.manage("raft", "transfer", primary.node_id)
    assert cluster.wait_for_primary() is primary
    assert application.run(allocate)[0][0] > highest > after


@LONG
@pytest.mark.parametrize("how", ["kill", "stop"])
def test_a_transaction_whose_server_has_failed_raises_primary_lost_before_there_is_a_new_primary(cluster, how):
    primary, follower, other = roles(cluster)
    application = cluster.applications[follower]
    application.run("BEGIN", COUNT)
    getattr(primary.server, how)()
    assert application.ask(COUNT)["error"].startswith("PrimaryLost")
    recover(cluster, other)


INTERRUPTED = f"""
from unittest.mock import patch
from django.db import connection
from raftlog.client.propose import EntryProposal
propose = EntryProposal.propose

def interrupt(self):
    EntryProposal.propose = propose
    raise KeyboardInterrupt

EntryProposal.propose = interrupt
with patch("raftlog.backends.postgresql.transaction.interruption.TIMEOUT", 120), connection.cursor() as cursor:
    try:
        cursor.execute("{COUNT}")
    except KeyboardInterrupt:
        cursor.execute("SELECT count(*) FROM bank_account, pg_prepared_xacts, pg_backend_pid()")
        print(cursor.fetchall())
"""


@LONG
def test_a_process_that_is_interrupted_as_it_proposes_has_the_log_abort_its_transaction(cluster):
    _, follower, other = roles(cluster)
    assert follower.shell(INTERRUPTED) == "[(0,)]"
    recover(cluster, other)
