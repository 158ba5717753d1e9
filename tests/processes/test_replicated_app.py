"""A project keeps its default database, and replicates one app beside it (docs/tutorial-state.md)."""

import pytest

from tests.marks import POSTGRESQL
from tests.processes.tutorial import tutorial_followed

pytestmark = [pytest.mark.processes, pytest.mark.long("clusters")]

CLIENT = """
from django.contrib.admin.models import LogEntry
from django.contrib.auth.models import Group, User
from django.test import Client
from flags.models import Flag

client = Client(SERVER_NAME="localhost")
client.force_login(User.objects.get())
"""
ADMIN = """
assert client.post("/admin/flags/flag/beta/change/", {"name": "beta", "quota": 5}).status_code == 302
assert b"Changed Quota." in client.get("/admin/flags/flag/beta/history/").content
assert client.post("/admin/flags/flag/add/", {"name": "gone", "quota": 1}).status_code == 302
assert b"Added flag gone" in client.get("/admin/raftlog/cluster/log/?kind=transaction").content
assert client.post("/admin/flags/flag/gone/delete/", {"post": "yes"}).status_code == 302
log = client.get("/admin/raftlog/cluster/log/?command=flags.enroll").content.decode()
assert "cleo" in log and "beta is full" in log, log
"""
FAILED_COMMIT = """
from django.db import connections
from raftlog.exceptions import TransactionConflict

def fail():
    raise TransactionConflict("in a test")

connections["replicated"].commit = fail
client.raise_request_exception = False
entries = LogEntry.objects.count()
client.post("/admin/flags/flag/beta/change/", {"name": "beta", "quota": 99})
print(Flag.objects.filter(quota=99).count(), LogEntry.objects.count() - entries)
"""
WITHOUT_NODE = """
from django.conf import settings
from django.test import override_settings

override_settings(RAFTLOG=settings.RAFTLOG | {"PROPOSAL_TIMEOUT": 0.2}).enable()
assert client.get("/admin/").status_code == 200
assert client.post("/admin/auth/group/add/", {"name": "staff"}).status_code == 302
assert client.get("/admin/auth/user/1/delete/").status_code == 200
assert client.post("/enroll/beta/eve/").status_code == 503
"""
OWN_TESTS = """
import pytest
from django.contrib.auth.models import User
from django.db import connection
from django.test import TestCase
from flags.commands import set_quota
from flags.models import Flag
from raftlog import command
from raftlog.exceptions import CommandFailed
from raftlog.testing.django import RaftInlineTestCase


@command
def add_user() -> int:
    return User.objects.create(username="ada").pk


class DefaultOnly(TestCase):
    def test_admin(self):
        self.client.force_login(User.objects.create_superuser("ada"))
        self.assertEqual(self.client.get("/admin/").status_code, 200)


class Both(RaftInlineTestCase):
    def test_view(self):
        set_quota.propose(name="beta", quota=1)
        self.assertContains(self.client.post("/enroll/beta/ada/"), "0 left")

    def test_other_database(self):
        with self.assertRaisesMessage(CommandFailed, "this one writes to 'default'"):
            add_user.propose()
        self.assertEqual(User.objects.count(), 0)


@pytest.mark.django_db(True)
def test_a_marker_keeps_its_options(raft_inline):
    set_quota.propose(name="beta", quota=1)
    assert (Flag.objects.count(), connection.in_atomic_block) == (1, False)
"""


@pytest.fixture(scope="module", params=[POSTGRESQL, pytest.param("sqlite", marks=pytest.mark.long("scenarios"))])
def default(request):
    return request.param


@pytest.fixture(scope="module")
def tutorial(default, tmp_path_factory):
    with tutorial_followed(tmp_path_factory.mktemp("project"), default) as tutorial:
        yield tutorial


def shell(tutorial, node_id, code):
    return tutorial.manage(node_id, "shell", "-v", "0", "-c", CLIENT + code)


def test_the_page_ends_with_three_members(tutorial):
    assert "voters b, c, d" in tutorial.manage("d", "raft", "members")


def test_the_admin_saves_to_the_log_and_keeps_its_history_in_the_default_database(tutorial):
    shell(tutorial, "b", ADMIN)
    assert shell(tutorial, "d", "print(*Flag.objects.values_list('name', 'quota'))") == "('beta', 5)\n"


def test_atomic_requests_roll_the_history_back_when_the_replicated_commit_fails(tutorial, default):
    has_atomic_requests = default == "postgresql"
    assert shell(tutorial, "c", FAILED_COMMIT) == ("0 0\n" if has_atomic_requests else "0 1\n")


def test_other_pages_and_commands_work_on_a_host_whose_node_is_down(tutorial):
    shell(tutorial, "a", WITHOUT_NODE)
    assert "No migrations to apply" in tutorial.manage("a", "migrate", "--database=default")


def test_makemigrations_does_not_warn_before_the_first_node_has_created_its_database(tutorial, monkeypatch):
    monkeypatch.setitem(tutorial.environment, "PYTHONWARNINGS", "error::RuntimeWarning")
    paths = list(tutorial.project.glob("raft-playground/data/a/*.sqlite3*"))
    assert paths
    for path in paths:
        path.unlink()
    assert "No changes detected" in tutorial.manage("a", "makemigrations")


def test_the_projects_own_tests_get_the_databases_that_they_need(tutorial):
    (tutorial.project / "flags/test_own.py").write_text(OWN_TESTS)
    assert "Found 3 test(s)" in tutorial.manage("b", "test", "--noinput", "flags.test_own")
    assert "4 passed" in tutorial.bash("pytest --ds=mysite.settings flags/test_own.py")
