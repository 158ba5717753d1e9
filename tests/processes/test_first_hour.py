"""Every admin page and every subcommand that inspects works in development, in a healthy cluster, and after a death."""

import contextlib
import json
import re
import subprocess
import time

import pytest

from raftlog.exceptions import RaftlogError
from raftlog.testing.processes import ending_with_caller, free_ports
from tests.hosts import TIMEOUT, HostCluster
from tests.processes.http_requests import get
from tests.waiting import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.long("clusters")]

PREPARE = """
import datetime, json
from django.contrib import admin
from django.contrib.auth.models import User
from django.test import Client
from django.urls import reverse
import raftlog
from demo_site.bank.commands import open_account

client = Client()
client.force_login(User.objects.create_superuser("root"))
open_account.using(run_after=datetime.timedelta(days=1)).schedule(name="later")
open_account.propose(name="ada")
[call] = raftlog.history(since=None)
pages = [reverse("admin:raftlog_cluster_log_entry", args=[call.position[0]])]
for model, model_admin in admin.site._registry.items():
    if model._meta.app_label == "raftlog":
        names = [each.name for each in model_admin.get_urls() if each.name and not each.pattern.regex.groups]
        pages += [reverse(f"admin:{name}") for name in names if not name.endswith("_add")]
print(json.dumps([client.session.session_key, pages]))
"""
STATUS = """
import raftlog
status = raftlog.cluster_status()
print(status.leader_id is not None, status.can_write, sum(each.is_up for each in status.members), len(status.members))
"""
INSPECTING = (
    *("status", "members", "time", "log", "scheduled", "activity", "threads", "metrics"),
    *("check-host", "check-integrity", "check-replicas", "dashboard-url"),
)
ASKS_FOR_A_NODE = re.compile(r"raft run|not respond|cannot be reached|unreachable|Errno", re.IGNORECASE)


@contextlib.contextmanager
def runserver(host):
    """Yield the address of a development server on this host, and the file with its output."""
    (port,), log = free_ports(1), host.directory / "runserver.log"
    host.directory.mkdir(exist_ok=True)
    command = ending_with_caller(*host.command, "runserver", "--noreload", str(port))
    with log.open("w") as file, subprocess.Popen(command, env=host.environment, stdout=file, stderr=file) as server:
        try:
            wait_until(lambda: is_serving(f"http://127.0.0.1:{port}"), "runserver listens")
            yield f"http://127.0.0.1:{port}", log
        finally:
            server.kill()


def prepare(host):
    """Make some calls, and return a superuser's session key and the paths of raftlog's pages in the admin."""
    return json.loads(host.shell(PREPARE).splitlines()[-1])  # the demo logs to the same stream


def is_serving(address):
    with contextlib.suppress(OSError):
        return get(f"{address}/static/none")


@pytest.mark.parametrize(
    ("size", "dead"), [(1, 0), (3, 0), (3, 1)], ids=["runserver alone", "three nodes", "one of three dead"]
)
def test_every_page_and_every_inspecting_subcommand_works(tmp_path, size, dead):
    with HostCluster(size, tmp_path, settings_module="demo_site.settings") as cluster, contextlib.ExitStack() as stack:
        host = cluster["a"]
        if size == 1:
            host.directory.mkdir(exist_ok=True)
            host.manage("migrate")
            address, _ = stack.enter_context(runserver(host))
        else:
            cluster.begin()
            address = host.http_address
        session, pages = prepare(host)
        if dead:
            cluster["c"].kill()
            cluster.wait_for_leader(TIMEOUT, other_than=["c"])

        assert len(pages) >= 9, pages
        seen = {}
        for page in pages:
            status, seen[page] = get(address + page, Cookie=f"sessionid={session}")
            assert (status, "csrfmiddlewaretoken" in seen[page], "id_password" in seen[page]) == (200, True, False), (
                page
            )
        for name in INSPECTING:
            try:
                seen[name] = host.manage("raft", name)
            except RaftlogError as error:
                assert (dead, name) == (1, "check-replicas"), error  # noqa: PT017  (it reports the dead member)
        assert "ada" in seen["log"]
        assert "ada" in seen["/admin/raftlog/cluster/log/"]
        assert host.shell(STATUS) == f"True True {size - dead} {size}"
        if size == 1:
            assert {name: found[0] for name, text in seen.items() if (found := ASKS_FOR_A_NODE.search(text))} == {}


def test_subcommands_explain_a_project_that_was_never_migrated(tmp_path):
    with HostCluster(1, tmp_path, settings_module="demo_site.settings") as cluster:
        host = cluster["a"]
        host.directory.mkdir(exist_ok=True)
        assert "no log yet" in host.manage("raft", "log")
        assert "1970" not in host.manage("raft", "time")
        with pytest.raises(RaftlogError, match=r"unapplied migrations.*migrate"):
            host.manage("raft", "scheduled")


def test_runserver_says_at_once_that_several_members_need_a_node(tmp_path):
    options = {"PROPOSAL_TIMEOUT": 60}
    with HostCluster(3, tmp_path, settings_module="demo_site.settings", options=options) as cluster:
        cluster.begin()
        session, _ = prepare(cluster["a"])
        cluster.kill_all()
        with runserver(cluster["a"]) as (address, log):
            assert "no node is running" in log.read_text()
            began = time.monotonic()
            assert get(f"{address}/admin/", Cookie=f"sessionid={session}")[0] in (500, 503)
            assert time.monotonic() - began < options["PROPOSAL_TIMEOUT"] / 2
