"""An application process that a test controls.

Each line of standard input is SQL, "compute SECONDS", "keys TABLE" or "warnings". It answers each with a line of
JSON: the rows, or the name of the exception.
"""

import json
import subprocess
import sys
import time
import warnings

import django
from django.db import DatabaseError, connection

caught = []  # the texts of warnings


class Application:
    """Starts this module, or a similar one, beside a node, and kills it at the end of the `with` block."""

    def __init__(self, node, module=__name__):
        command = [sys.executable, "-m", module]
        self.process = subprocess.Popen(
            command, env=node.environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        self.name = f"(process {self.process.pid})"

    def __enter__(self):
        return self

    def __exit__(self, *exc_info):
        self.process.kill()
        self.process.communicate()

    def send(self, line):
        print(line, file=self.process.stdin, flush=True)

    def answer(self):
        return json.loads(self.process.stdout.readline())

    def run(self, line):
        self.send(line)
        return self.answer()

    def begin(self, timeout):
        self.run(f"PRAGMA busy_timeout = {timeout * 1000}")
        self.send("BEGIN IMMEDIATE")


def compute(seconds):
    """Keep the GIL, so that no other thread can renew the lock. The whole loop is one call of C code."""
    deadline = time.monotonic() + seconds
    return any(map(deadline.__lt__, iter(time.monotonic, None)))


def answer(line):
    if line.startswith("compute "):
        return compute(float(line.split()[1]))
    if line.startswith("keys "):
        return connection.automatic_keys(line.split()[1], 1)
    if line == "warnings":
        return [caught.pop() for _ in caught[:]]
    try:
        with connection.cursor() as cursor:
            cursor.execute(line)
            return cursor.fetchall() if cursor.description else []
    except DatabaseError as error:
        return type(error).__name__


if __name__ == "__main__":
    django.setup()
    warnings.showwarning = lambda message, *_: caught.append(str(message))
    for line in sys.stdin:
        print(json.dumps(answer(line.strip())), flush=True)
