"""Real nodes with ReplicatedStorage, and a shell that saves files on one of them."""

import contextlib
import json
import subprocess
import sys

from tests.uploads.hosts import tree

SETTINGS = "tests.processes.files_settings"
# Runs each line of its input, and answers with the value of `result`.
SHELL = """
import json, os, sys
from django.apps import apps
from django.core.files.base import ContentFile
from django.core.files.storage import default_storage as storage
from django.db import connection, transaction
from raftlog.exceptions import RaftlogError
if apps.is_installed("tests.processes.shelf"):
    from tests.processes.shelf.models import Book
save = lambda name, data: storage.save(name, ContentFile(data))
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


def media(node):
    return tree(node.directory / "media")


def same_media(cluster):
    cluster.wait_all_applied(timeout=120)
    first, *others = map(media, cluster.running)
    assert all(other == first for other in others)
    return first


@contextlib.contextmanager
def running(cluster):
    with cluster, contextlib.ExitStack() as stack:
        cluster.start()
        cluster.shells = {node.node_id: Shell(node, stack) for node in cluster}
        cluster.wait_for_leader(timeout=120)
        cluster["a"].manage("migrate", "shelf", "0001", timeout=120)
        yield cluster
