"""A cluster of real processes in which each host has a PostgreSQL server of its own."""

import json
from contextlib import ExitStack

from tests.hosts import TIMEOUT, Host, HostCluster
from tests.postgresql_server import PostgresqlServer

DATABASE = "shop"


def run_sql(host, *statements):
    """Run each statement through Django, in a process of the site on that host."""
    host.shell(f"from django.db import connection\nfor sql in {statements!r}: connection.cursor().execute(sql)")


class PostgresqlHost(Host):
    def query(self, sql):
        """Run a statement on the host's server as a superuser, without Django or raftlog. Returns its rows, if any."""
        with self.server.connect(DATABASE) as admin:
            cursor = admin.execute(sql)
            return None if cursor.description is None else cursor.fetchall()


class PostgresqlCluster(HostCluster):
    """Each host has the attribute `server`. The servers run from the start, and the nodes after start()."""

    node_class = PostgresqlHost
    server_class = PostgresqlServer

    def __init__(self, count, directory, *, settings_module="tests.processes.own_server_settings", **options):
        super().__init__(count, directory, settings_module=settings_module, **options)
        self._servers = ExitStack()
        for host in self:
            host.directory.mkdir(parents=True, exist_ok=True)
            host.server = self._servers.enter_context(self.server_class(host.directory / "postgresql.log"))
            host.environment["TEST_POSTGRESQL"] = json.dumps(host.server.create_database(DATABASE))

    def close(self):
        with self._servers:
            super().close()

    def restart_stopped(self):
        for host in self:
            host.server.resume()
            host.server.start()
        super().restart_stopped()

    def wait_for_primary(self, *, other_than=None):
        """Wait until all nodes that respond know the leader as the primary, and return its host."""

        def primary_of(statuses):
            known = [status for name, status in statuses.items() if status and self[name] is not other_than]
            names = {(status["leader_id"], (status["primary"] or {}).get("node_id")) for status in known}
            return next((host for host in self if host is not other_than and names == {(host.node_id,) * 2}), None)

        return primary_of(self.wait_for(primary_of, TIMEOUT, "the leader is the primary"))
