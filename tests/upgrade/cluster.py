"""A cluster whose hosts each run a build of their own, and that a test drives only through `manage.py`."""

import json
import re
import sys
from contextlib import ExitStack
from pathlib import Path

from raftlog.testing.processes import NodeProcess, ProcessCluster
from tests import fork_server
from tests.hosts import TIMEOUT
from tests.upgrade.builds import WORKING_TREE
from tests.waiting import wait_until

OPTIONS = {
    "BACKUP_STORAGE": "backups",
    "ARCHIVE_INTERVAL": 0.5,
    "ELECTION_TIMEOUT": 2.0,  # the test chooses the leader, which a busy machine must not depose
}
DATABASE = "shop"
# These conditions of `raft status` describe the machine, not the builds.
HARMLESS_CONDITIONS = {"disk_nearly_full", "frequent_elections", "slow_command"}
FAILURE_IN_LOG = re.compile(r"^Traceback |^\S+ \S+ (ERROR|CRITICAL) |^\S+ \S+ \w+ \[\w+_failed\]", re.MULTILINE)


class BuildHost(NodeProcess):
    """A host on which one build is installed. A subcommand can still run with the other build."""

    server = None  # the host's PostgresqlServer, on that engine

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.directory.mkdir(parents=True, exist_ok=True)
        self.build = WORKING_TREE

    def install(self, build):
        self.build = build
        self.environment = build.environment(self.environment)

    def run(self, *arguments, build=None):
        """Run `manage.py`, by default with the installed build, and return the completed process."""
        environment = (build or self.build).environment(self.environment)
        return fork_server.run([*self.command, *arguments], environment, timeout=TIMEOUT)

    def manage(self, *arguments, build=None):
        """Like run(), but require success, and return the output."""
        done = self.run(*arguments, build=build)
        what = f"`{' '.join(arguments)}` of the {(build or self.build).name} build on {self.node_id}"
        assert done.returncode == 0, f"{what} ended with {done.returncode}:\n{done.stdout}"
        assert "Traceback" not in done.stdout, f"{what} printed:\n{done.stdout}"
        return done.stdout

    def raft(self, *arguments, build=None):
        """Run a subcommand with --json, and return its result. That of `raft log` is a list of the entries."""
        output = self.manage("raft", *arguments, "--json", build=build)
        if arguments[0] == "log":
            return [json.loads(line) for line in output.splitlines()]
        return parse_result(output)

    def shell(self, code, build=None):
        return self.manage("shell", "--verbosity=0", "--command", code, build=build).strip()

    def query(self, sql):
        """Run a statement directly on the host's PostgreSQL server, and return its rows, if any."""
        with self.server.connect(DATABASE) as connection:
            cursor = connection.execute(sql)
            return cursor.fetchall() if cursor.description else None

    def log(self):
        return self.log_file.read_text(errors="replace") if self.log_file.exists() else ""


def parse_result(output):
    """Return the JSON in a subcommand's output, which progress on standard error may precede."""
    start = re.search(r"^[\[{]", output, re.MULTILINE)
    assert start, f"there is no JSON in:\n{output}"
    return json.loads(output[start.start() :])


class MixedCluster(ProcessCluster):
    """The hosts a, b and c, at first with the build `old`. On PostgreSQL, each has a server of its own."""

    node_class = BuildHost

    def __init__(self, directory, engine, old, node_options=None):
        command = (sys.executable, str(Path(__file__).with_name("manage.py")))
        settings_module = "tests.upgrade.project.settings"
        super().__init__(
            3, directory, settings_module=settings_module, command=command, options=OPTIONS, node_options=node_options
        )
        self.engine = engine
        self.old, self.new = old, WORKING_TREE
        self._servers = ExitStack()
        for host in self:
            self._prepare(host, old)

    def _prepare(self, host, build):
        host.install(build)
        if self.engine == "postgresql":
            from tests.postgresql_server import PostgresqlServer  # it needs psycopg

            host.server = self._servers.enter_context(PostgresqlServer(host.directory / "postgresql.log"))
            host.environment["TEST_POSTGRESQL"] = json.dumps(host.server.create_database(DATABASE))

    def new_host(self, name, build):
        """Prepare a host that is not yet a member."""
        host = self.new_node(name)
        self._prepare(host, build)
        return host

    def close(self):
        with self._servers:
            super().close()

    def other_than(self, build):
        return self.new if build == self.old else self.old

    def host_with(self, build):
        return next(host for host in self.running if host.build == build)

    def assert_no_failure(self):
        """Many callers ignore a failed request, so the logs may have the only sign of one."""
        for host in self:
            log = host.log()
            if found := FAILURE_IN_LOG.search(log):
                raise AssertionError(f"{host.log_file} has a failure:\n{log[found.start() :][:4000]}")
            assert not host.has_died, f"the node on {host.node_id} has ended:\n{host.output()}"

    def wait_until(self, condition, what):
        """Wait for a condition, but fail as soon as a process reports a failure."""

        def checked():
            self.assert_no_failure()
            return condition()

        return wait_until(checked, what)

    def wait_for_status(self, host, condition, what):
        """Wait until `raft status` on this host returns a report that satisfies the condition, and return that."""
        report = {}

        def is_satisfied():
            report.update(parse_result(host.run("raft", "status", "--json").stdout))
            return condition(report)

        try:
            self.wait_until(is_satisfied, what)
        except AssertionError as error:
            error.add_note(f"The last status on {host.node_id} had the conditions {report.get('conditions')}")
            raise
        return report

    def wait_until_healthy(self, host):
        """Wait until this host's status has every running node up, and no unexpected problem."""

        def is_healthy(report):
            conditions = {condition["name"] for condition in report["conditions"]}
            return (
                report["can_write"] and report["voters_up"] == len(self.running) and conditions <= HARMLESS_CONDITIONS
            )

        return self.wait_for_status(host, is_healthy, "the cluster is healthy")
