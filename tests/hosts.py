"""The cluster of real processes that tests use: ProcessCluster, with a shell on each host and a view of its rows."""

import re
import sqlite3
import sys
from contextlib import closing

from raftlog.exceptions import RaftlogError
from raftlog.testing.processes import NodeProcess, ProcessCluster
from tests import fork_server

TIMEOUT = 180  # seconds for anything, on a busy machine
SLOW_WAIT = re.compile(r"^.*\(process \d+\) on \S+ waited [\d.]+ s for .*\n", re.MULTILINE)


class Host(NodeProcess):
    def manage(self, *arguments, timeout=TIMEOUT):
        """Return the command's output without its warnings of slow waits, which depend on the machine's load."""
        if self.command[0] != sys.executable:
            return SLOW_WAIT.sub("", super().manage(*arguments, timeout=timeout))
        done = fork_server.run([*self.command, *arguments], self.environment, timeout=timeout)
        if done.returncode:
            raise RaftlogError(f"{' '.join(arguments)} on {self.node_id} ended with {done.returncode}:\n{done.stdout}")
        return SLOW_WAIT.sub("", done.stdout)

    def shell(self, code):
        """Run the code in `manage.py shell`, and return what it printed."""
        return self.manage("shell", "-v", "0", "-c", code).strip()

    def query(self, sql):
        """Read rows from the host's SQLite file, without Django or raftlog."""
        with closing(sqlite3.connect(f"file:{self.database}?mode=ro", uri=True)) as raw:
            return raw.execute(sql).fetchall()


class HostCluster(ProcessCluster):
    node_class = Host

    def begin(self, *migrate):
        """Start the nodes, run `migrate` with these arguments, and wait until every host has the tables."""
        self.start()
        self.wait_for_leader(TIMEOUT)
        self.running[0].manage("migrate", "--verbosity=0", *migrate)
        self.wait_all_applied(TIMEOUT)

    def restart_stopped(self):
        """Undo what an earlier test did to the processes of a shared cluster, and wait until all have caught up."""
        for host in self:
            host.resume()
            if not host.is_running:
                host.start()
        self.wait_all_applied(TIMEOUT)

    @property
    def leader(self):
        return self[self.wait_for_leader(TIMEOUT)]

    @property
    def followers(self):
        leader = self.leader
        return [host for host in self.running if host is not leader]
