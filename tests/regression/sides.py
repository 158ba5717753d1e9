"""Three hosts and two stock databases, which are new for each file. Their servers are reused."""

import json
import os
import re
import subprocess
import tempfile
import time
from collections import Counter
from contextlib import closing, suppress
from pathlib import Path

import django
import psycopg
from django.conf import settings
from psycopg.sql import SQL, Identifier

from raftlog.operations.divergence.definitions import compare_members
from raftlog.testing.processes import ProcessCluster

HOSTS = ("a", "b", "c")
STOCK = ("stock", "control")  # whatever differs between these two, such as a time or an OID, is not compared
DATABASE = "regression"  # some files name it
OWNER = "shop"
NODE = "shop_node"
# For these files the node gets a role of its own, as the guide prescribes for a project that uses such features.
NEED_NODE_ROLE = ("privileges", "rowsecurity", "sequence", "merge", "copy2")
CREATE_NODE_ROLE = f"""
CREATE ROLE {NODE} LOGIN BYPASSRLS IN ROLE {OWNER}, pg_read_all_data, pg_write_all_data;
GRANT SET ON PARAMETER session_replication_role TO {NODE}"""
TIMEOUT = 30  # seconds for a proposal, and for the followers to catch up
OPTIONS = {"ELECTION_TIMEOUT": 3.0, "PROPOSAL_TIMEOUT": TIMEOUT, "SEGMENT_BYTES": 4 << 20}
ALARMING = re.compile(
    r"(cannot apply entry|pulls a snapshot|the database of . has diverged|replaced the database|CRITICAL).*"
)
OTHER_ROLES = "SELECT rolname FROM pg_roles WHERE rolname !~ '^pg_' AND rolname <> ALL (%s)"
# The kind, owner, privileges and rows of each relation of the project.
RELATIONS = """
SELECT n.nspname || '.' || c.relname, concat_ws(' ', c.relkind, c.relowner::regrole,
    ARRAY(SELECT unnest(coalesce(c.relacl, acldefault(CASE c.relkind WHEN 'S' THEN 's' ELSE 'r' END::"char",
                                                      c.relowner)))::text ORDER BY 1),
    CASE WHEN c.relkind IN ('r', 'm') AND c.relispopulated AND pg_relation_size(c.oid) > 0 THEN substring(
        query_to_xml(format($$
            SELECT count || ' rows ' || left(rows, 200) || ' ' || md5(rows) AS v
            FROM (SELECT count(*), string_agg((t.*)::text, ' ' ORDER BY (t.*)::text) AS rows FROM ONLY %s t) AS s
        $$, c.oid::regclass), false, true, '')::text FROM '<v>(.*)</v>') END)
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE c.oid >= 16384 AND c.relkind IN ('r', 'm', 'p', 'v', 'S', 'f')
    AND n.nspname !~ '^(pg_|raftlog)' AND c.relname !~ '^(raftlog|django)_'"""


class Break(BaseException):
    """The cluster no longer works, or its hosts differ. No `except Exception` may swallow it."""


def differing(*sides):
    """Return the keys whose values are not the same in all these dictionaries, with those values."""
    found = {key: [side.get(key) for side in sides] for key in sorted(set().union(*sides))}
    return {key: values for key, values in found.items() if any(value != values[0] for value in values)}


def differing_from_stock(ours, stock, control):
    return {key: values for key, values in differing(ours, stock).items() if stock.get(key) == control.get(key)}


def connect(port, database):
    return psycopg.connect(host="127.0.0.1", port=port, user="postgres", dbname=database, autocommit=True)


def reset_server(port, role):
    """Remove what the last file has left, and create the database as docs/howto/postgresql.md describes."""
    with connect(port, "postgres") as admin:
        for gid, database in admin.execute("SELECT gid, database FROM pg_prepared_xacts").fetchall():
            with connect(port, database) as connection:
                connection.execute(SQL("ROLLBACK PREPARED {}").format(gid))
        admin.execute(f"DROP DATABASE IF EXISTS {DATABASE} WITH (FORCE)")
        for (name,) in admin.execute(OTHER_ROLES, [["postgres"]]).fetchall():
            admin.execute(SQL("DROP OWNED BY {0}; DROP ROLE {0}").format(Identifier(name)))
        user = "postgres"
        if role == "owner":
            user = OWNER
            admin.execute(f"CREATE ROLE {OWNER} LOGIN; GRANT SET ON PARAMETER session_replication_role TO {OWNER}")
        admin.execute(f"CREATE DATABASE {DATABASE} OWNER {user}")
    return {"HOST": "127.0.0.1", "PORT": port, "USER": user, "NAME": DATABASE}


class Sides:
    """Sets Django up, with a follower as its default database. A process can therefore have only one."""

    def __init__(self, stack, ports, role, file):
        self.ports, self.role = ports, role
        self._reported, self._compared_at = set(), 0
        databases = {name: reset_server(port, role) for name, port in ports.items()}
        for name, database in databases.items():
            database["ENGINE"] = "raftlog.backends.postgresql" if name in HOSTS else "django.db.backends.postgresql"
        self.direct = {name: stack.enter_context(closing(connect(port, DATABASE))) for name, port in ports.items()}
        for direct in self.direct.values():
            # Planning a query runs the functions in a table's indexes, and one of those asserts who calls it.
            direct.execute(f"SET lock_timeout = '{TIMEOUT}s'; SET plpgsql.check_asserts = off")
        options = OPTIONS
        if role == "owner" and file in NEED_NODE_ROLE:
            options = OPTIONS | {"DIRECT_CONNECTION": f"user={NODE}"}
            for name in HOSTS:
                self.direct[name].execute(CREATE_NODE_ROLE)

        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.cluster = ProcessCluster(3, directory, settings_module="tests.isolation.settings", options=options)
        stack.callback(self.cluster.kill_all)
        for node in self.cluster:
            node.environment["TEST_POSTGRESQL"] = json.dumps(databases[node.node_id])
        self.cluster.start()
        self.cluster.wait_for(lambda found: all(each and each["primary"] for each in found.values()), 90, "a primary")
        self.primary = self.cluster["a"].status(TIMEOUT)["primary"]["node_id"]
        follower = next(node for node in self.cluster if node.node_id != self.primary)

        aliases = {"default": databases[follower.node_id]} | {name: databases[name] for name in STOCK}
        settings.configure(DATABASES=aliases, RAFTLOG=follower.options, INSTALLED_APPS=["raftlog"], SECRET_KEY="x" * 50)
        django.setup()

    def change_roles(self, sql):
        """Run a statement about roles on each server, as an administrator would, unless it fails on the first."""
        self.catch_up()
        with suppress(psycopg.Error):
            for direct in (self.direct[name] for name in STOCK + HOSTS):
                direct.execute(f"SET LOCAL lock_timeout = '1s'; {sql}")  # the file's own transaction may block it
                if self.role == "owner" and sql.upper().startswith("CREATE"):  # so that it can SET ROLE
                    for (name,) in direct.execute(f"{OTHER_ROLES} AND NOT rolsuper", [[OWNER, NODE]]).fetchall():
                        direct.execute(SQL("GRANT {} TO {}").format(Identifier(name), Identifier(OWNER)))

    def check_nodes(self):
        for node in self.cluster:
            if (alarm := ALARMING.search(node.log_file.read_text())) or node.has_died:
                raise Break(f"node {node.node_id} (primary: {self.primary}): {alarm[0] if alarm else node.output(5)}")

    def catch_up(self):
        """Return the last entry's index once all nodes have applied it. Raises Break."""
        deadline = time.monotonic() + TIMEOUT
        while True:
            found = [node.status(TIMEOUT) or {} for node in self.cluster]
            self.check_nodes()
            if all(found) and len({status[key] for status in found for key in ("last_index", "last_applied")}) == 1:
                return found[0]["last_applied"]
            if time.monotonic() > deadline:
                raise Break(f"the nodes do not catch up: {[status.get('problems') for status in found]}")
            time.sleep(0.02)

    def compare_relations(self):
        """Raise Break if the hosts differ. Return the relations that have begun to differ from the stock ones."""
        if (index := self.catch_up()) == self._compared_at:
            return {}
        found = {name: dict(direct.execute(RELATIONS).fetchall()) for name, direct in self.direct.items()}
        if differences := differing(*(found[name] for name in HOSTS)):
            raise Break(f"the hosts differ (primary: {self.primary}): {differences}")
        differences = differing_from_stock(*(found[name] for name in ("a", *STOCK)))
        new = {name: values for name, values in differences.items() if name not in self._reported}
        self._reported, self._compared_at = set(differences), index
        return new

    def compare_schemas(self):
        """Raise Break unless both pg_dump and the nodes themselves find the same definitions on all hosts."""
        report = compare_members(self.cluster["a"].settings, {node.node_id: node.address for node in self.cluster})
        if report != (list(HOSTS), []):
            raise Break(f"the nodes do not find the same definitions: {report}")
        dumps = []
        for name in HOSTS:
            where = f"host=127.0.0.1 port={self.ports[name]} user=postgres dbname={DATABASE}"
            command = [Path(os.environ.get("PGBIN", ""), "pg_dump"), "--schema-only", "--exclude-schema=raftlog", where]
            lines = subprocess.check_output(command, text=True).splitlines()
            dumps.append(Counter(line for line in lines if not line.startswith("\\")))  # \restrict has a random key
        if differences := differing(*dumps):
            raise Break(f"the hosts' definitions differ: {differences}")
