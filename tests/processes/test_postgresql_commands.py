"""Commands on three PostgreSQL hosts, where the primary runs them (rule: commands run once)."""

import select
from contextlib import ExitStack

import pytest

from tests.backends.postgresql import connect
from tests.hosts import TIMEOUT
from tests.processes.postgresql_databases import assert_equal, cluster_of, node_databases
from tests.processes.shelf.holder import Application
from tests.waiting import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.postgresql]

TABLES = (
    "CREATE TABLE errand (id serial PRIMARY KEY, name text UNIQUE, "
    "parent integer REFERENCES errand DEFERRABLE INITIALLY DEFERRED); "
    "CREATE TABLE counter (id integer PRIMARY KEY, n integer); INSERT INTO counter VALUES (1, 0)"
)
COUNT = "run_sql.propose(sql='UPDATE counter SET n = n + 1 RETURNING n')"
BEGIN, COMMIT = "atomic.__enter__()", "atomic.__exit__(None, None, None)"


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with ExitStack() as stack:
        server = stack.enter_context(node_databases())
        cluster = cluster_of(server, tmp_path_factory.mktemp("commands"), "tests.processes.errands.settings")
        stack.enter_context(cluster).begin()
        for host in cluster:
            host.application = stack.enter_context(Application(host, "tests.processes.errands.application"))
            host.raw = stack.enter_context(connect({**server[0], "NAME": f"{server[1]}_{host.node_id}"}))
        assert cluster["a"].application.run(f"run({TABLES!r})") is None
        yield cluster
        cluster.restart_stopped()
        assert_equal(cluster, server)


@pytest.fixture
def hosts(shared):
    """The primary and the two other hosts."""
    primary = shared[shared.wait_for_leader(TIMEOUT)]
    wait_until(lambda: (primary.status()["primary"] or {}).get("node_id") == primary.node_id, "it is the primary")
    return primary, *(host for host in shared if host is not primary)


def keys_of(host, name):
    return host.application.run(f"run('SELECT id FROM errand WHERE name = %s', {name!r})")


def marks(hosts, name):
    """How often each host has left this mark."""
    paths = [host.settings.data_dir / name for host in hosts]
    return [len(path.read_text()) if path.exists() else 0 for path in paths]


def wait_for_blocked_command(primary):
    sql = "SELECT FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND datname = current_database()"
    wait_until(lambda: primary.raw.execute(sql).rowcount, "the command waits for the row")


def test_every_host_gets_the_result_and_the_rows(hosts):
    for host in hosts:
        key = host.application.run(f"add.propose(name='from {host.node_id}')")
        assert [keys_of(each, f"from {host.node_id}") for each in hosts] == [[[key]]] * 3


@pytest.mark.parametrize(
    ("call", "error"),
    [
        ("add.propose(name='failed', declines=True)", "Declined"),
        ("add.propose(name='failed', parent=-1)", "IntegrityError"),  # at commit
        ("run_sql.propose(sql=\"INSERT INTO errand (name) VALUES ('failed'); SELECT FROM missing\")", "NotMigrated"),
    ],
)
def test_a_failure_reaches_the_caller_and_changes_nothing(hosts, call, error):
    application = hosts[1].application
    response = application.run(call)
    assert response["error"] == error, response
    assert application.run("run_sql.propose(sql='SELECT 1')") == [[1]]
    assert keys_of(hosts[0], "failed") == []
    assert marks(hosts, "hook of failed") == [0, 0, 0]


def test_an_idempotency_key_runs_a_command_once(hosts):
    call = "add.using(idempotency_key='once').propose(name='keyed')"
    for host in hosts:
        host.application.send(call)
    keys = [host.application.answer() for host in hosts] + [hosts[1].application.run(call)]
    assert keys == keys_of(hosts[0], "keyed")[0] * 4


def test_a_duplicate_proposal_runs_once(hosts):
    application = hosts[1].application
    [[before]] = application.run(COUNT)
    assert application.run("propose_twice(run_sql, sql='UPDATE counter SET n = n + 1 RETURNING n')") == [[before + 1]]
    assert application.run(COUNT) == [[before + 2]]


def test_a_command_waits_for_a_row_lock_and_sees_the_commit(hosts):
    primary, holder, caller = hosts
    holder.application.run(BEGIN)
    [[held]] = holder.application.run("run('UPDATE counter SET n = n + 100 RETURNING n')")
    caller.application.send(COUNT)
    wait_for_blocked_command(primary)
    assert not select.select([caller.application.process.stdout], [], [], 0)[0]
    assert not holder.application.run(COMMIT)
    assert caller.application.answer() == [[held + 1]]


def test_a_lock_excludes_other_hosts(hosts):
    _, holder, other = (host.application for host in hosts)
    take = "(held := lock('report', timeout=0)).__enter__().token"
    first = holder.run(take)
    assert other.run(take)["error"] == "LockNotAcquired"
    assert not holder.run("held.__exit__(None, None, None)")
    assert other.run(take) > first
    assert not other.run("held.__exit__(None, None, None)")


def test_commands_and_transactions_share_a_gapless_sequence(hosts):
    for host in hosts:
        in_transaction = f"({BEGIN}, get_next_value('invoice'), {COMMIT})[1]"
        host.application.send(f"[{in_transaction if host is hosts[1] else 'number.propose()'} for _ in range(5)]")
    allocated = [host.application.answer() for host in hosts]
    assert sorted(number for numbers in allocated for number in numbers) == list(range(1, 16)), allocated


def test_the_change_feed_names_the_command(hosts):
    for host in hosts:
        keys_of(host, "")  # so the host has applied all earlier entries
        host.application.run("bool(feed := iter(changes(tables=['errand'], timeout=30)))")
    hosts[1].application.run("add.propose(name='followed')")
    name = hosts[1].application.run("add.name")
    for host in hosts:
        assert host.application.run("(change := next(feed)).command, len(change.rows)") == [name, 1]


def test_a_running_command_survives_the_loss_of_the_primary(shared, hosts):
    primary, _, caller = hosts
    [[before]] = caller.application.run(COUNT)
    blocked = "SELECT FROM pg_locks WHERE pg_backend_pid() = ANY(pg_blocking_pids(pid))"
    with primary.raw.transaction():
        primary.raw.execute("SELECT FROM counter FOR UPDATE")
        caller.application.send(COUNT.replace(".propose", f".using(timeout={TIMEOUT}).propose"))
        wait_until(
            lambda: primary.raw.execute(blocked).rowcount,
            "the command waits for the row",
        )
        primary.kill()
    assert caller.application.answer() == [[before + 1]]
    shared.restart_stopped()
    assert primary.application.run(COUNT) == [[before + 2]]
