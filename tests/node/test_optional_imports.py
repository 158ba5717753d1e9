"""A process loads only the libraries that it uses. Each test needs a new interpreter."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

PRELOAD = """
import sys
from raftlog.node.optional_imports import preload_for_daphne

preload_for_daphne(uses_tls={uses_tls})
import raftlog.raft.transport.daphne

print(*sys.modules)
import OpenSSL.SSL, msgpack  # the project may need what was left out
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


def modules_of(program):
    return set(
        subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout.split()
    )


@pytest.mark.parametrize("uses_tls", [False, True])
def test_a_node_loads_tls_only_if_it_uses_it_and_never_wamp(uses_tls):
    modules = modules_of(PRELOAD.format(uses_tls=uses_tls))
    assert "daphne.server" in modules
    assert ("OpenSSL" in modules) is uses_tls
    assert not modules & {"autobahn.twisted.wamp", "click"}


def test_a_process_that_proposes_does_not_load_the_node():
    assert not modules_of(CLIENT) & {"raftlog.node.node", "raftlog.raft.server.server", "twisted"}
