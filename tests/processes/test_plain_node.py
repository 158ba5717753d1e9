"""A project on SQLite that uses no optional part loads none, in any of its processes."""

import json
from pathlib import Path

import pytest

from raftlog.testing.processes import ProcessCluster
from tests.hosts import TIMEOUT
from tests.processes.http_requests import get

pytestmark = pytest.mark.processes

WEB_PROCESS = """
from django.contrib.auth.models import User
from django.test import Client
from demo_site.bank.commands import open_account
import demo_site.asgi, raftlog

open_account.propose(name="ada", balance=1)
assert [call.command for call in raftlog.history(since=None)] == [open_account.name]
client = Client(SERVER_NAME="localhost")
client.force_login(User.objects.create_superuser("root"))
for page in ("", "log/", "members/", "sessions/"):
    assert client.get(f"/admin/raftlog/cluster/{page}").status_code == 200, page
"""


def test_no_process_imports_a_part_and_the_node_runs_no_thread_of_one(tmp_path):
    with ProcessCluster(1, tmp_path, settings_module="tests.processes.plain_settings") as cluster:
        cluster.start()
        host = cluster[cluster.wait_for_leader(TIMEOUT)]
        record = Path(host.database).with_name("imported-parts")
        host.manage("migrate", timeout=TIMEOUT)
        host.manage("shell", "-c", WEB_PROCESS, timeout=TIMEOUT)
        for arguments in (["check"], ["raft", "status"], ["raft", "check-host"]):
            host.manage(*arguments, timeout=TIMEOUT)
        assert get(f"{host.http_address}/raft/readyz")[0] == 200
        threads = json.loads(host.manage("raft", "threads", "--stacks", "--json"))
        assert [thread["name"] for thread in threads if "raftlog/contrib/" in str(thread["stack"])] == []
        assert record.read_text() == ""

        host.manage("shell", "-c", "import raftlog.contrib.feed")
        assert "raftlog.contrib.feed\n" in record.read_text()
