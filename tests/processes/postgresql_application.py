"""An application process that commits on PostgreSQL when a test tells it to."""

import itertools
import json
import select
import subprocess
import sys

from raftlog.testing.processes import ending_with_caller
from tests.hosts import TIMEOUT

# Each transaction inserts a row, and counts it in the account "total". It holds that row's lock until it ends.
COUNT = "UPDATE bank_account SET balance = balance + 1 WHERE name = 'total'"
INSERT = "INSERT INTO bank_account (name, balance, paid_in) VALUES ('{}', 0, 0) RETURNING id"
WAYS = {
    "atomic": ["BEGIN", COUNT, INSERT, "COMMIT"],
    "autocommit": [f"WITH counted AS ({COUNT}) {INSERT}"],
    # PostgreSQL cannot prepare this one, so its session waits in the server instead.
    "unprepared": ["BEGIN", "DECLARE held CURSOR WITH HOLD FOR SELECT 1", "CLOSE held", COUNT, INSERT, "COMMIT"],
}
_names = (f"row {number}" for number in itertools.count())


class Application:
    """A process beside a node (commit_app.py)."""

    def __init__(self, host):
        command = ending_with_caller(sys.executable, "-m", "tests.processes.commit_app")
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self.process = subprocess.Popen(command, env=host.environment, text=True, **pipes)

    def send(self, *statements):
        self.process.stdin.write(json.dumps(statements) + "\n")
        self.process.stdin.flush()

    def has_responded(self, timeout=0):
        return bool(select.select([self.process.stdout], [], [], timeout)[0])

    def response(self):
        assert self.has_responded(TIMEOUT), "the application hangs"
        return json.loads(self.process.stdout.readline())

    def ask(self, *statements):
        self.send(*statements)
        return self.response()

    def run(self, *statements):
        response = self.ask(*statements)
        assert "error" not in response, response["error"]
        return response["rows"]

    def write(self):
        """Commit a new row, and return its name."""
        self.run(*statements_of("atomic", name := next(_names)))
        return name

    def kill(self):
        if self.process.poll() is None:
            self.process.kill()
            self.process.communicate()


def statements_of(way, name):
    return [sql.format(name) for sql in WAYS[way]]
