"""A process loads only the parts that it uses. The test needs a new interpreter."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

CLIENT = """
import sys
import django
from django.conf import settings

settings.configure(INSTALLED_APPS=["raftlog"])
django.setup()
import raftlog.commands.decorator, raftlog.node.local_proposer

print(*sys.modules)
"""


def modules_of(program):
    return set(
        subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout.split()
    )


def test_a_process_that_proposes_does_not_load_the_node():
    assert not modules_of(CLIENT) & {"raftlog.node.node", "raftlog.raft.server.server", "twisted"}
