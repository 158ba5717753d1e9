"""Processes that end, hang or do not start, and commands that only some hosts know."""

import signal
import socket
import subprocess
from contextlib import ExitStack

from tests.processes.failures.operator import TIMEOUT
from tests.processes.failures.provoked import provokes
from tests.processes.recipes import change_settings

SHELL = ("shell", "-v", "0", "-c")


def restart(operator, node):
    assert node.stop() == 0
    node.start()
    operator.wait_until_up(node)


@provokes("One host is down")
def one_is_down(operator):
    operator.cluster["c"].kill()
    yield "a"


@provokes("A majority of the hosts is down")
def two_are_down(operator):
    operator.cluster.kill("bc")
    yield "a"


@provokes("All hosts are down")
def all_are_down(operator):
    operator.cluster.kill("abc")
    yield "a"


@provokes("A node's process hangs")
def one_hangs(operator):
    operator.cluster["c"].pause()
    yield "a"


@provokes("Another program listens at the node's address")
def address_is_taken(operator):
    node = operator.cluster["c"]
    node.kill()
    with socket.create_server(node.settings.bind):
        operator.start_in_vain(node)
        yield "c"


@provokes("`NODE_ID` belongs to another host")
def settings_were_copied(operator):
    yield from start_with(operator, NODE_ID="b")


@provokes("`CLUSTER` has changed")
def cluster_was_renamed(operator):
    yield from start_with(operator, CLUSTER="another")


def start_with(operator, **changed):
    node = operator.cluster["c"]
    before = {name: node.options[name] for name in changed}
    node.kill()
    change_settings(node, **changed)
    operator.start_in_vain(node)
    yield "c"
    change_settings(node, **before)


@provokes("A host has different secrets")
def secrets_differ(operator):
    node = operator.cluster["c"]
    right = node.options["SECRET_KEYS"]
    node.kill()
    change_settings(node, SECRET_KEYS=["another secret, which is long enough"])
    node.start()
    operator.wait_until_up(node)
    yield "c"
    change_settings(node, SECRET_KEYS=right)


@provokes("A process was stopped while it held the host's write lock")
def holder_is_stopped(operator):
    node = operator.cluster["c"]
    hold = """
import raftlog
from django.db import transaction
from benchmarks.site.models import Item
try:
    with transaction.atomic():
        Item.objects.create(name="held")
        print("holds it", flush=True)
        input()
except raftlog.exceptions.database.WriteLockLost:
    print("lost")
"""
    holder = subprocess.Popen(
        [*node.command, *SHELL, hold], env=node.environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    )
    with holder, ExitStack() as stack:
        stack.callback(holder.kill)  # after a failure, a stopped process would be waited for without end
        assert holder.stdout.readline() == "holds it\n"
        holder.send_signal(signal.SIGSTOP)
        operator.write(operator.cluster["a"])
        yield "c"
        words = f"held by process {holder.pid} for"
        operator.cluster.wait_for(lambda _: words in node.output(200), TIMEOUT, "the node logs it")
        yield
        assert holder.communicate("\n", timeout=TIMEOUT)[0] == "lost\n"
