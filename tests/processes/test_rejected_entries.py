"""Every type of entry gets a result, whichever hosts' databases reject it, and the cluster keeps accepting writes.

Rule: always a result.
"""

import contextlib
import json
import sqlite3
import subprocess
import urllib.request
import uuid

import pytest

from tests.backends.postgresql import connect
from tests.hosts import HostCluster
from tests.processes.gate import OPEN, REJECTS, WAITS
from tests.processes.test_orm_postgresql import cluster_of, node_databases

pytestmark = pytest.mark.processes

BOUND = 90.0  # seconds
SETTINGS = "tests.processes.gate_settings"
KINDS = ["transaction", "command", "schema", "session"]
STATE = "(SELECT shobj_description(oid, 'pg_database') FROM pg_database WHERE datname = current_database())"
TABLES = {
    "sqlite": [
        "CREATE TABLE gated (name text PRIMARY KEY CHECK (gate()))",
        "CREATE TABLE ungated (id integer PRIMARY KEY AUTOINCREMENT, name text)",
    ],
    "postgresql": [
        # Only the connection that applies the log has synchronous_commit = local.
        f"""CREATE FUNCTION gate() RETURNS boolean LANGUAGE plpgsql AS $$ BEGIN
            IF current_setting('synchronous_commit') = 'local' THEN
                WHILE {STATE} = '{WAITS}' LOOP PERFORM pg_sleep(0.02); END LOOP;
                IF {STATE} = '{REJECTS}' THEN RAISE 'the gate is shut'; END IF;
            END IF;
            RETURN true;
        END $$""",
        # A follower overrides a CHECK that the primary has passed, but it must compute its indexes.
        "CREATE FUNCTION gate(text) RETURNS boolean IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN gate(); END'",
        "CREATE TABLE gated (name text PRIMARY KEY)",
        "CREATE INDEX ON gated (gate(name))",
        "CREATE TABLE ungated (id serial PRIMARY KEY, name text)",
    ],
}
# No migration may touch raftlog's own tables, so these run on each host directly.
OWN_TABLES = {
    "sqlite": ["CREATE TRIGGER gated_session BEFORE INSERT ON raftlog_clientsession BEGIN SELECT gate(); END"],
    "postgresql": [
        # A trigger would not fire in the batches that a node applies as a replica.
        "ALTER TABLE raftlog_clientsession ADD gated boolean",
        "ALTER TABLE raftlog_clientsession ALTER gated SET DEFAULT gate()",
    ],
}
REJECTION = {"sqlite": "user-defined function raised exception", "postgresql": "the gate is shut"}


class Site:
    """Three nodes, with direct access to each host's database."""

    def __init__(self, cluster, server):
        self.cluster, self.server = cluster, server
        self.vendor = "postgresql" if server else "sqlite"

    def sql(self, name, statement):
        if self.server:
            raw = connect({**self.server[0], "NAME": f"{self.server[1]}_{name}"})
        else:
            raw = sqlite3.connect(self.cluster[name].database, timeout=BOUND, isolation_level=None)
        with contextlib.closing(raw):
            cursor = raw.execute(statement)
            return cursor.fetchall() if cursor.description else None

    def set_gate(self, names, state):
        for name in names:
            if self.server:
                self.sql(name, f"COMMENT ON DATABASE {self.server[1]}_{name} IS '{state}'")
            else:
                new = self.cluster[name].directory / "gate.new"
                new.write_text(str(state))
                new.rename(new.with_suffix(""))

    def write(self, name, kind, value):
        with urllib.request.urlopen(f"{self.cluster[name].http_address}/{kind}/{value}/", timeout=BOUND) as response:
            return response.read().decode()

    def assert_in_sync(self):
        """All hosts have applied the whole log, agree on the result of every entry, and have the same rows."""
        self.cluster.wait_all_applied(timeout=BOUND)
        self.cluster.wait_for(
            lambda found: (
                len({str(status and status["fingerprint"]["value"]) for status in found.values()}) == 1
                and not any(status is None or status["problems"] for status in found.values())
            ),
            BOUND,
            "the running hashes are equal",
        )
        rows = [
            [self.sql(name, f"SELECT * FROM {table} ORDER BY 1") for table in ("gated", "ungated")] for name in "abc"
        ]
        assert rows[0] == rows[1] == rows[2]

    def has_row(self, value):
        return bool(self.sql("a", f"SELECT 1 FROM gated WHERE name = '{value}'"))


@pytest.fixture(scope="module", params=["sqlite", "postgresql"])
def running(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp("rejected")
    with contextlib.ExitStack() as stack:
        server = stack.enter_context(node_databases()) if request.param == "postgresql" else None
        if server:
            cluster = cluster_of(server, directory, settings_module=SETTINGS)
        else:
            cluster = HostCluster(3, directory, settings_module=SETTINGS)
        stack.enter_context(cluster).start()
        cluster.wait_for_leader(timeout=BOUND)
        site = Site(cluster, server)
        statements = [*TABLES[site.vendor], "INSERT INTO ungated VALUES (1, '')"]
        code = f"from tests.processes.gate.views import run\nfor sql in {statements!r}: run(sql)"
        cluster["a"].shell(code)
        for name in "abc":  # opens each process's session
            cluster.wait_all_applied(timeout=BOUND)
            assert site.write(name, "ungated", name) == "ok"
        for name in "abc":
            for statement in OWN_TABLES[site.vendor]:
                site.sql(name, statement)
        yield site


@pytest.fixture
def site(running):
    running.assert_in_sync()
    if running.vendor == "postgresql":  # the primary does not apply its own rows, so it cannot reject them
        running.cluster["a"].manage("raft", "transfer", "a")
    assert running.write("a", "command", uuid.uuid4().hex) == "ok"  # a worker's first command opens its session
    running.assert_in_sync()
    yield running
    running.set_gate("abc", OPEN)


def skip_rows_on_postgresql(site, kind, kinds=("transaction", "command")):
    if site.vendor == "postgresql" and kind in kinds:
        pytest.skip("no host can reject what the primary has committed: see the test of that")


@pytest.mark.parametrize(("kind", "names"), [("transaction", "c"), ("command", "bc")])
def test_followers_that_reject_what_the_primary_has_committed_say_so_and_get_it_once_they_are_fixed(site, kind, names):
    if site.vendor == "sqlite":
        pytest.skip("SQLite has no primary")
    site.set_gate(names, REJECTS)
    assert site.write("a", kind, f"committed_{kind}") == "ok"
    site.cluster.wait_for(lambda found: REJECTION[site.vendor] in str(found["c"]), BOUND, "c reports the error")
    site.set_gate(names, OPEN)
    site.assert_in_sync()
    assert site.has_row(f"committed_{kind}")


@pytest.mark.parametrize("kind", KINDS)
def test_an_entry_that_all_hosts_reject_fails_for_its_caller(site, kind):
    skip_rows_on_postgresql(site, kind, ("transaction", "command", "schema"))
    site.set_gate("abc", REJECTS)
    assert REJECTION[site.vendor] in site.write("a", kind, f"all_{kind}")
    for name in "abc":
        assert site.write(name, "ungated", f"after_{kind}_{name}") == "ok"
    site.assert_in_sync()
    assert not site.has_row(f"all_{kind}")


@pytest.mark.parametrize("kind", KINDS)
def test_a_host_that_alone_rejects_an_entry_is_named_and_catches_up_once_it_is_fixed(site, kind):
    skip_rows_on_postgresql(site, kind)
    site.set_gate("c", REJECTS)
    assert site.write("a", kind, f"one_{kind}") == "ok"
    site.cluster.wait_for(lambda found: REJECTION[site.vendor] in str(found["c"]), BOUND, "c reports the error")
    for name in "ab":
        assert site.write(name, "ungated", f"meanwhile_{kind}_{name}") == "ok"
    site.set_gate("c", OPEN)
    site.assert_in_sync()
    assert site.has_row(f"one_{kind}") == (kind in ("transaction", "command"))


def test_a_caller_waits_beyond_its_time_limit_while_its_committed_entry_is_applied(site):
    node = site.cluster["b"]
    notify = "run('NOTIFY slow')" if site.server else ""  # otherwise only the primary would have to apply it
    code = (
        "from django.db import transaction\n"
        "from tests.processes.gate.views import *\n"
        "from raftlog.client.node_log import log_for\n"
        "run('UPDATE ungated SET name = %s', 'before')\n"
        "log_for('default').timeout = 1.0\n"
        "print('proposing'), input()\n"
        f"with transaction.atomic(): ENTRIES['transaction']('slow'); {notify}"
    )
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen([*node.command, "shell", "-v", "0", "-c", code], env=node.environment, **pipes) as caller:
        assert caller.stdout.readline() == "proposing\n"
        site.set_gate("b", WAITS)
        with pytest.raises(subprocess.TimeoutExpired):
            caller.communicate("\n", timeout=4.0)  # more than the time limit and every grace period
        site.set_gate("b", OPEN)
        assert caller.wait(BOUND) == 0
    site.assert_in_sync()
    assert site.has_row("slow")


def test_a_commit_on_postgresql_does_not_wait_for_its_own_host(site):
    if not site.server:
        pytest.skip("SQLite has no primary")
    site.set_gate("b", WAITS)
    assert site.write("b", "transaction", "early") == "ok"
    assert not site.sql("b", "SELECT 1 FROM gated WHERE name = 'early'")
    site.set_gate("b", OPEN)
    site.assert_in_sync()
    assert site.has_row("early")


@pytest.mark.parametrize("kind", ["transaction", "command"])
def test_an_acknowledged_write_that_the_majority_rejects_is_saved_and_reported(site, kind):
    skip_rows_on_postgresql(site, kind)
    node, value = site.cluster["a"], f"lost_{kind}"
    site.set_gate("bc", REJECTS)
    assert site.write("a", kind, value) == "ok"
    site.cluster.wait_for(lambda found: "acknowledged writes may be lost" in str(found["a"]), BOUND, "a warns")
    assert site.write("b", "ungated", f"after_{value}") == "ok"
    site.assert_in_sync()
    assert not site.has_row(value)
    (path,) = (node.settings.data_dir / "lost-writes").iterdir()
    saved = json.loads(path.read_text())
    (entry,) = saved["entries"]
    assert [change["values"]["name"] for change in entry["changes"]] == [value]
    assert "CRITICAL raftlog.divergence: a: acknowledged writes may be lost" in node.log_file.read_text()
    assert path.name in "".join(node.manage("raft", "status").split())
    path.unlink()
    site.set_gate("abc", OPEN)
    assert site.write("a", kind, f"again_{kind}") == "ok"
