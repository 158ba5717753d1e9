"""What raftlog's imports leave in a process. Each test needs a new interpreter."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

NODE = """
import raftlog.raft.transport.daphne
from twisted.internet import interfaces, reactor

print(interfaces.IReactorSSL.providedBy(reactor))
"""

CLIENT = """
import sys
import django
from django.conf import settings

settings.configure(INSTALLED_APPS=["raftlog"])
django.setup()
import raftlog.commands.decorator, raftlog.node.local_proposer

print(*sys.modules)
"""


def words_printed_by(program):
    return set(
        subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout.split()
    )


def test_a_project_can_use_twisteds_tls_in_the_process_of_a_node():
    assert words_printed_by(NODE) == {"True"}


def test_a_process_that_proposes_does_not_load_the_node():
    assert not words_printed_by(CLIENT) & {"raftlog.node.node", "raftlog.raft.server.server", "twisted"}
