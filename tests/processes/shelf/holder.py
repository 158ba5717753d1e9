"""An application process that a test controls. Each line of standard input is SQL, or "compute SECONDS".

It answers each with a line of JSON: the rows, or the name of the exception.
"""

import json
import subprocess
import sys
import time

import django
from django.db import OperationalError, connection


class Application:
    """Starts this module beside a node, and kills it at the end of the `with` block."""

    def __init__(self, node):
        command = [sys.executable, "-m", __name__]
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
    try:
        with connection.cursor() as cursor:
            return cursor.execute(line).fetchall()
    except OperationalError as error:
        return type(error).__name__


if __name__ == "__main__":
    django.setup()
    for line in sys.stdin:
        print(json.dumps(answer(line.strip())), flush=True)
