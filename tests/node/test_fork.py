"""A process forks while it uses its database. There is one voter and no `raft run`, so the process may be the node.

SQLite keeps its locks partly in the process's memory and partly in the kernel. A fork copies only the first part.
"""

import os
import shutil

import pytest

from tests.lone_process import run_alone

pytestmark = pytest.mark.skipif(not hasattr(os, "fork"), reason="no fork on this system")

SET_UP = """
import django
django.setup()
from django.core.management import call_command
from tests.node.fork_programs import writers
call_command("migrate", verbosity=0)
"""


@pytest.fixture(scope="module")
def migrated(tmp_path_factory):
    """The directory of a project whose tables are made, which is slow."""
    directory = tmp_path_factory.mktemp("project")
    done = run_alone(directory, SET_UP, apps=["sequences"])
    assert done.returncode == 0, done.stderr
    return directory


@pytest.mark.processes
@pytest.mark.long("clusters")
@pytest.mark.parametrize("in_the_last_moment", [False, True])
def test_no_thread_loads_or_starts_the_node_during_a_fork(migrated, tmp_path, in_the_last_moment):
    shutil.copytree(migrated, tmp_path, dirs_exist_ok=True)
    script = f"from tests.node.fork_programs import first_write; first_write.main({in_the_last_moment})"
    done = run_alone(tmp_path, script, apps=["sequences"])
    assert done.stdout.strip() == "rows: 2", done.stderr


@pytest.mark.processes
@pytest.mark.long("clusters")
@pytest.mark.parametrize(
    ("call", "says"),
    [
        ("beside_a_writer()", "as many as were added"),
        ("beside_transactions()", "a row for each"),
        ("in_a_transaction()", "both written [2] 1"),
        ("outlive_the_parent()", "read and written 6"),
        ("outlive_the_parent(closes_connections=True)", "read and written 6"),
    ],
    ids=[
        "beside a thread that writes",
        "beside transactions",
        "in a transaction for which another waits",
        "a child that outlives its parent",
        "after Django has closed its connections",
    ],
)
def test_a_fork_loses_nothing(migrated, tmp_path, call, says):
    shutil.copytree(migrated, tmp_path, dirs_exist_ok=True)
    # run_alone() waits for the children, too, because they keep its pipes open.
    done = run_alone(tmp_path, f"{SET_UP}writers.{call}", apps=["sequences"])
    assert done.stdout.strip() == says, done.stderr
