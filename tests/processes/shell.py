"""A process of the site that stays open on one host, and runs the code that a test sends."""

import json
import subprocess
import sys

# Runs each line of its input, and answers with the value of `result`.
SHELL = """
import json, os, sys
from django.apps import apps
from django.db import connection, transaction
from raftlog.exceptions import RaftlogError
if apps.is_installed("tests.processes.shelf"):
    from tests.processes.shelf.models import Book
scope = globals() | locals()
for line in sys.stdin:
    scope["result"] = None
    try:
        exec(json.loads(line), scope)
        result = scope["result"]
    except Exception as error:
        result = f"{type(error).__name__}: {error}"
    print(json.dumps(result), flush=True)
"""


class Shell:
    """A process of the site on one host."""

    def __init__(self, node, stack):
        command = [sys.executable, "-m", "django", "shell", "-v", "0", "-c", SHELL]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self.process = stack.enter_context(subprocess.Popen(command, env=node.environment, text=True, **pipes))
        stack.callback(self.process.kill)

    def send(self, code):
        print(json.dumps(code), file=self.process.stdin, flush=True)

    def receive(self):
        return json.loads(self.process.stdout.readline())

    def __call__(self, code):
        self.send(code)
        return self.receive()
