"""A program that forks while another thread makes the first write, which loads and starts the node.

It calls django.setup() itself, because it must register its fork hook before raftlog does.
"""

import importlib.machinery
import os
import signal
import sys
import threading
import time

import django

at_fork = []
os.register_at_fork(before=lambda: at_fork and at_fork.pop()())  # the first that is registered is called last
django.setup()

from sequences.models import Sequence  # noqa: E402

from raftlog import command  # noqa: E402


@command
def add(*, key: str) -> None:
    Sequence.objects.create(name=key, last=1)


loads = threading.Event()


class SlowDisk:
    @staticmethod
    def find_spec(name, path, target=None):
        if name == "raftlog.node.host_proposer":
            sys.meta_path.remove(SlowDisk)
            loads.set()
            spec = importlib.machinery.PathFinder.find_spec(name, path)
            execute = spec.loader.exec_module
            spec.loader.exec_module = lambda module: (time.sleep(0.5), execute(module))
            return spec
        return None


def main(in_the_last_moment):
    sys.meta_path.insert(0, SlowDisk)
    writer = threading.Thread(target=lambda: add.propose(key="parent"))

    def write():
        writer.start()
        loads.wait(1)
        time.sleep(0.1)  # the module is among sys.modules now, and is not loaded
        nodes.extend(thread for thread in threading.enumerate() if thread.name == "raftlog-host")

    nodes = []
    if in_the_last_moment:
        at_fork.append(write)
    else:
        write()
    child = os.fork()
    if child == 0:
        signal.alarm(20)  # one that hangs does not stay behind
        assert not (in_the_last_moment and nodes), "the node was started during the fork"
        add.propose(key="child")
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0, "the child could not write"
    writer.join()
    print("rows:", Sequence.objects.count())
