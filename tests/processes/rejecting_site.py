"""Real nodes whose databases a test can make reject entries."""

import contextlib
import sqlite3
import urllib.request
import uuid

import pytest

from tests.backends.postgresql import connect
from tests.hosts import HostCluster
from tests.marks import VENDORS
from tests.processes.gate import OPEN, REJECTS, WAITS
from tests.processes.postgresql_databases import cluster_of, node_databases

BOUND = 90.0  # seconds
SETTINGS = "tests.processes.gate_settings"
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


@pytest.fixture(scope="module", params=VENDORS)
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
