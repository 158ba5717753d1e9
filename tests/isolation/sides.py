"""The control and the cluster. Each host has its own PostgreSQL server, and each session its own process."""

import json
import os
import select
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import psycopg

from raftlog.testing.processes import ending_with_caller
from tests.hosts import HostCluster
from tests.isolation.play import LONG, WAIT_TIMEOUT, Play
from tests.isolation.specs import ROLE, statements, texts
from tests.postgresql_server import PostgresqlServer
from tests.waiting import wait_until

DATABASE = "isolation_regression"  # some specs name it
SETTINGS = "tests.isolation.settings"
OPTIONS = {"ELECTION_TIMEOUT": 3.0, "PROPOSAL_TIMEOUT": 30.0}  # for a busy machine
OURS = r"""n.nspname !~ '^(pg_|raftlog|information_schema)' AND {0} !~ '^(raftlog_|django_|shop_)'"""
CONTENTS = f"""
SELECT c.oid::regclass::text, CASE WHEN c.relkind = 'r' OR (c.relkind = 'm' AND c.relispopulated) THEN
    (xpath('//v/text()', query_to_xml(format($$SELECT CASE WHEN length(a) > 600 THEN count || ' rows ' || md5(a)
        ELSE a END AS v
        FROM (SELECT count(*), coalesce(string_agg(raftlog_row::text, ' ' ORDER BY raftlog_row::text), 'empty') AS a
              FROM ONLY %s raftlog_row) s$$, c.oid::regclass), false, true, '')))[1]::text
    ELSE concat(c.relkind, (SELECT ' invalid' FROM pg_index WHERE indexrelid = c.oid AND NOT indisvalid)) END
    || CASE WHEN c.relispartition THEN ' (partition)' ELSE '' END
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE {OURS.format("c.relname")}"""
LEFT_OVER = f"""
SELECT format('DROP EXTENSION IF EXISTS %I CASCADE', extname) FROM pg_extension WHERE extname <> 'plpgsql'
UNION ALL SELECT format('DROP SCHEMA IF EXISTS %I CASCADE', nspname) FROM pg_namespace n
    WHERE {OURS.format("''")} AND nspname <> 'public'
UNION ALL SELECT format('DROP %s IF EXISTS %s CASCADE', CASE relkind WHEN 'v' THEN 'VIEW'
        WHEN 'm' THEN 'MATERIALIZED VIEW'
    WHEN 'S' THEN 'SEQUENCE' WHEN 'c' THEN 'TYPE' ELSE 'TABLE' END, c.oid::regclass)
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE {OURS.format("relname")} AND relkind IN ('r', 'p', 'v', 'm', 'S', 'c')
UNION ALL SELECT format('DROP ROUTINE IF EXISTS %s CASCADE', p.oid::regprocedure)
    FROM pg_proc p JOIN pg_namespace n ON n.oid = pronamespace WHERE {OURS.format("proname")}
UNION ALL SELECT format('DROP TYPE IF EXISTS %s CASCADE', t.oid::regtype)
    FROM pg_type t JOIN pg_namespace n ON n.oid = typnamespace
    WHERE {OURS.format("typname")} AND typtype IN ('d', 'e', 'r')"""
# A session of a spec has the same name on its own host's server and on the primary's.
BLOCKED = """SELECT waiter.application_name FROM pg_stat_activity waiter, pg_stat_activity holder
WHERE waiter.application_name = ANY(%(names)s) AND holder.application_name = ANY(%(names)s)
    AND holder.application_name <> waiter.application_name AND waiter.wait_event IS NOT NULL AND waiter.state = 'active'
    AND holder.pid = ANY(pg_blocking_pids(waiter.pid) || pg_safe_snapshot_blocking_pids(waiter.pid))"""
TERMINATE = "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE application_name = %s"


class Broken(Exception):
    """The cluster does not work any more, or its hosts differ."""


class Agent:
    """A process of the project. call() and answer() are separate, because a step may wait."""

    def __init__(self, name, environment):
        self.name, self.is_busy, self.application_name = name, False, ""
        command = ending_with_caller(sys.executable, "-m", "tests.isolation.agent")
        self.process = subprocess.Popen(
            command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )

    def call(self, function, *arguments):
        print(json.dumps([function, *arguments]), file=self.process.stdin, flush=True)
        self.is_busy = True

    def has_answer(self, timeout=0.0):
        return bool(select.select([self.process.stdout], [], [], timeout)[0])

    def answer(self):
        if not self.has_answer(LONG):
            raise Broken(f"{self.name}: no answer")
        self.is_busy, found = False, json.loads(self.process.stdout.readline() or '{"raised": "the process ended"}')
        if "raised" in found:
            raise Broken(f"{self.name}: {found['raised']}")
        return found["value"]

    def ask(self, function, *arguments, timeout=60.0):
        self.call(function, *arguments)
        if not self.has_answer(timeout):
            raise Broken(f"{self.name}: no answer to {function}{str(arguments)[:100]} after {timeout:g} s")
        return self.answer()

    def kill(self):
        self.process.kill()
        self.process.communicate()


class Side:
    """The control or the cluster, with its servers and processes."""

    def __init__(self, raftlog, one_host=False):
        self.raftlog, self.one_host, self.stack = raftlog, one_host, ExitStack()

    def __enter__(self):
        try:
            self._start()
            return self
        except BaseException:
            self.stack.close()
            raise

    def _start(self):
        self.direct, self.agents, self.environments = {}, {}, {}
        servers = {
            host: self.stack.enter_context(PostgresqlServer(autovacuum="off"))
            for host in ("abc" if self.raftlog else "a")
        }
        if self.raftlog:
            directory = Path(self.stack.enter_context(tempfile.TemporaryDirectory()))
            self.hosts = self.stack.enter_context(HostCluster(3, directory, settings_module=SETTINGS, options=OPTIONS))
        for host, server in servers.items():
            database = server.create_database(DATABASE)
            if self.raftlog:
                self.environments[host] = self.hosts[host].environment
            else:
                database["ENGINE"] = "django.db.backends.postgresql"
                self.environments[host] = {**os.environ, "DJANGO_SETTINGS_MODULE": SETTINGS}
            self.environments[host]["TEST_POSTGRESQL"] = json.dumps(database)
            self.direct[host] = self.stack.enter_context(server.connect(DATABASE))
            self.direct[host].prepare_threshold = None
            self.direct[host].execute("SET lock_timeout = '3s'")
        self.stack.callback(lambda: [each.kill() for each in self.agents.values()])
        for name in [*servers, *map(self.session_name, range(3))]:
            self.agent(name)
        if self.raftlog:
            self.hosts.begin()
            self._make_primary("a")  # whether a statement outside a transaction waits can depend on its host
        if error := self.globally("CREATE TABLE shop_probe (id serial PRIMARY KEY, n integer)"):
            raise Broken(str(error))

    def _make_primary(self, name):
        if self.hosts.wait_for_leader(LONG) != name:
            self.hosts[name].manage("raft", "transfer", name)
        for host in self.hosts:
            wait_until(lambda host=host: (host.status()["primary"] or {}).get("node_id") == name, f"{name} is primary")

    def __exit__(self, *exc_info):
        self.stack.close()

    def start_over(self):
        self.stack.close()
        self.__enter__()

    def agent(self, name):
        if name not in self.agents:
            self.agents[name] = Agent(name, self.environments[name[0]])
        return self.agents[name]

    def session_name(self, number):
        return f"{'a' if self.one_host or not self.raftlog else 'abc'[number % 3]}{number + 1}"

    def catch_up(self):
        for host in self.direct if self.raftlog else ():
            self.agent(host).call("catch_up")
        for host in self.direct if self.raftlog else ():
            with suppress(Broken):  # a session may be in the way of its host
                self.agent(host).answer()

    def blocked(self, waiting, sessions):
        """Those of `waiting` that a server shows to be waiting for another session."""
        names = {"names": [each.application_name for each in sessions]}
        found = {name for direct in self.direct.values() for (name,) in direct.execute(BLOCKED, names)}
        return {each for each in waiting if each.application_name in found}

    def globally(self, sql):
        """Run a block of the spec's setup or teardown. Returns its error."""
        parts = statements(sql)
        for text in parts if any(map(ROLE.match, parts)) else texts(sql):
            if ROLE.match(text):
                self.catch_up()
                for direct in self.direct.values():
                    with suppress(psycopg.Error):
                        direct.execute(text)
            elif error := self.agent("a").ask("send", [text], timeout=LONG)["error"]:
                self.agent("a").ask("close")
                return error
        return None

    def contents(self):
        ends = time.monotonic() + 2 * WAIT_TIMEOUT
        while True:
            self.catch_up()
            try:
                found = {host: dict(direct.execute(CONTENTS).fetchall()) for host, direct in self.direct.items()}
                if all(each == found["a"] for each in found.values()):
                    return found["a"]
            except psycopg.Error as error:
                found = str(error)
            if time.monotonic() > ends:
                raise Broken(f"the hosts' tables differ: {found}")
            time.sleep(0.3)

    def close_sessions(self, sessions):
        for each in sessions:
            if each.is_busy:
                self.agents.pop(each.name).kill()
                for direct in self.direct.values():
                    direct.execute(TERMINATE, (each.application_name,))
            else:
                each.ask("close")
        for (name,) in (
            self.direct["a"].execute("SELECT gid FROM pg_prepared_xacts WHERE gid !~ '^raftlog-'").fetchall()
        ):
            self.direct["a"].execute(f"ROLLBACK PREPARED '{name}'")

    def wipe(self):
        for (sql,) in self.direct["a"].execute(LEFT_OVER).fetchall():
            if error := self.globally(sql):
                raise Broken(f"{sql}: {error}")

    def check(self):
        for host in self.direct:
            self.agent(host).ask("close")
            if error := self.agent(host).ask("send", ["INSERT INTO shop_probe (n) VALUES (1)"])["error"]:
                raise Broken(f"host {host} accepts no write: {error}")
        if self.raftlog and (differences := self.agent("a").ask("digest", timeout=LONG)):
            raise Broken(f"raft check-replicas: {differences}")

    def play(self, spec, order, control=None, is_settled=False):
        """Run one permutation. Steps are in its order, between the sessions' setups and teardowns."""
        found = {"steps": []}
        sessions = [self.agent(self.session_name(n)) for n in range(len(spec.sessions))]
        if error := next(filter(None, map(self.globally, spec.setups)), None):
            found["setup"] = error
        else:
            self.catch_up()
            for agent, session in zip(sessions, spec.sessions, strict=True):
                agent.application_name = f"isolation/{spec.name}/{session['name']}"[:63]
                agent.call("open_as", agent.application_name)
            for agent in sessions:
                agent.answer()

            def around(part):
                return [
                    (f"{each['name']} {part}", n, each[part], False)
                    for n, each in enumerate(spec.sessions)
                    if each[part]
                ]

            steps = [
                *around("setup"),
                *((name, *spec.steps[name], is_loose) for name, is_loose in order),
                *around("teardown"),
            ]
            found["steps"] = Play(self, sessions, steps, control and control["steps"], is_settled).run()
            self.catch_up()
            found["notifications"] = [[] if each.is_busy else each.ask("notifications") for each in sessions]
            self.close_sessions(sessions)
            found["tables"] = self.contents()
        found["teardown"] = self.globally(spec.teardown)
        self.wipe()
        return found
